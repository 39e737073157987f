"""Access to the operating system and the network: time, threads, files, logging, DNS, HTTP, peers and systemd."""
