"""The modes of `patroni` that validate, explain, generate or describe a configuration instead of running a daemon."""
