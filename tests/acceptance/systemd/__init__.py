"""The Debian package and its units on machines with a real systemd. These tests need root."""
