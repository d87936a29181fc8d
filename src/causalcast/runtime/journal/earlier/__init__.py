"""The code that reads journal formats which only earlier releases, or another protocol stack, have written.

* `fixed_tcb` converts a whole journal of the stack `tcb` to `tcb-dynamic`.
* `tail` has the layout of the tail file of 0.1.0.
* `inputs` has what the replay of earlier releases' inputs needs.

The rules by which earlier releases' protocols acted on these inputs are in `causalcast.protocols.earlier`. Fields that
are no longer written stay in their structs, since all stored structs are positional.
"""
