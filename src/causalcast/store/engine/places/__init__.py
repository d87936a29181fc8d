"""This package has the places: keys that only some sites hold.

`table` says which keys those are, and `directory` keeps a site's table and answers questions by it. `routing` decides
where a request runs. `forwarding` takes a request to a holder, where `serving` runs it, and `session` is what a
connection remembers of that.

`moving` changes a place. `custody` lets no last copy of a key go, and `claims` has the values that it goes by. `duties`
says what a site still owes. `sealing` lets batches pass through other sites, with `ciphers`. `parts` makes them all.
"""
