"""`patronictl setup update`, which updates and reboots the machines one at a time.

`command` runs on the operator's machine, and decides with the pure `rules`. It has one SSH session with each machine
(`sessions`), in which `step` answers its orders. `survey` reads the cluster there, and `job` updates the machine.
"""
