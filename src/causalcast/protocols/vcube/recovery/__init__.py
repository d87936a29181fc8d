"""What this project adds to VCube-PS, so that it survives crashes and partitions in bounded memory.

De Araujo 2019, section 6.2.2.1, leaves open what becomes of publications and subscriptions after a crash. Here, the
host says who is suspected (`suspect`) and when that was a mistake (`trust`). Until then, what is sent to a crashed
member is waited for. Waves then take the next member of a cluster (see `topology.waves`). A wrong suspicion costs
copies. It costs a gap only if more than `RETAINED` publications pass a new subscriber, or they expire, before the
members that do not know of the subscriber learn of it.

Each process has one of each of these parts, as an attribute of `VCubePS`:

| Module | What it handles |
|---|---|
| `heirs` | a publisher that crashes in the middle of a broadcast |
| `catch_up` | a subscription that was completed without waiting for a suspected member |
| `repairer`, with `repair` | links that lose frames |
| `reuse` | a publisher whose journal is older than its publications |
| `spare_names` | listed members that have never run |
| `borrowing` | a publisher that does not subscribe |
| `retention`, with `expiry` and `agenda` | the periods, and the memory budget |

`claim`, `admission` and `founders` are pure rules, by which the host lets a new process take over a member's name.
"""
