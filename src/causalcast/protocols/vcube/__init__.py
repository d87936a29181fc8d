"""VCube-PS and the other protocols of de Araujo 2019, which spread messages along the trees of a virtual hypercube.

The members have fixed slots, from which each of them computes every tree without communication. `runtime.hosts.vcube`
and the simulator drive the processes.

* `stacks` is the entry point for the registry. `process` connects topics to the layers, and `state` is the form in
  which a journal stores a process.
* `vcube_ps` is publish/subscribe in causal order (chapter 5), with its `messages`, the state of one `topic`, and the
  `table` of topics. `srpt` is the baseline with one tree for each topic, and `tally` counts for the experiments.
* `broadcast` has the protocols of chapter 4, and `topology` the hypercube that all of them use.
* `recovery` is not in the thesis. It handles crashes, lost frames and the memory budget. `incarnations` numbers the
  successive processes of one name, and `inventory` reports to the host.
"""
