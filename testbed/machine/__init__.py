"""The disks, networks, ports, certificates and processes of a test machine."""
