"""High availability for PostgreSQL: a Patroni-compatible daemon and command line tool."""

from ._compat import install

__version__ = "4.1.5"
"""The Patroni release whose interfaces this program offers, shown to peers, to the store and to Patroni's tools.

Readers of member keys compare it as dotted integers and switch to legacy behaviour for small numbers.
"""

RELEASE = "1.0.0"
"""The version of this program, and of its packages."""

install()
