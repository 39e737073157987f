"""Access to the operating system: time, threads, processes, files, DNS, TLS and systemd."""
