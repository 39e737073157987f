"""Health probes of the local server and its disks, and the means to freeze and kill an unhealthy primary."""

from .checker import HealthChecker

__all__ = ["HealthChecker"]
