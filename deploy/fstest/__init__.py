"""The tools that test a file system: what its clients see, what survives, and how fast it is.

| package      | purpose                                                                    |
|--------------|----------------------------------------------------------------------------|
| `semantics/` | `tidefs semantics`: when one mount sees the changes of another             |
| `stress/`    | `tidefs stress` and `crash-test`: whether the guarantees hold under faults |
| `bench/`     | `tidefs bench`: the speed of any file system                               |
| `testbed/`   | Servers, mounts, programs, faults and clean-up, for all three tools        |
| `pages/`     | The frame, the style sheet and the tables of the reports                   |

Begin with `semantics/model.py`, `stress/rounds.py` or `bench/rounds.py`.
"""
