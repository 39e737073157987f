"""Keeps one SSH session with each machine, which also locks it. A lost session is opened again when it is needed."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ..apply import holding
from ..apply.messages import Report, Request, Step
from ..apply.ssh import Login, Session
from ..plan import Member, SetupError
from .messages import Answer, Order


class NoAnswer(SetupError):
    """A machine has not carried out an order, or its answer was lost."""

    def __init__(self, member: Member, report: Report) -> None:
        super().__init__(f"{member.name} ({member.host}): {report.error}")
        self.may_pass = report.is_locked or report.is_unreachable
        """The cause may be an earlier command that has not ended yet, or a reboot."""


class Sessions:
    def __init__(self, login: Login, request: Callable[[Member], Request], step: Step) -> None:
        self._login, self._request, self._step = login, request, step
        self.open_sessions: dict[Member, Session] = {}

    def open(self, member: Member) -> Answer:
        """Log in, and return the machine's first answer. Raises NoAnswer."""
        report, session = self._login.open(member, self._step, self._request(member))
        if report.update is None:
            session.close()
            raise NoAnswer(member, report)
        self.open_sessions[member] = session
        return report.update

    def ask(self, member: Member, order: Order, show: Callable[[str], None] = lambda _: None) -> Answer:
        """Send an order, and pass each line of the machine's output to `show`. Raises NoAnswer."""
        if member not in self.open_sessions:
            self.open(member)
        session = self.open_sessions[member]
        session.lines.clear()
        session.send(order)
        report = session.receive()
        if report is None:
            self.close(member)
            raise NoAnswer(member, Report(error="The connection was lost", is_unreachable=True))
        for line in session.lines:
            show(line)
        if report.update is None:
            raise NoAnswer(member, report)
        return report.update

    def close(self, member: Member) -> None:
        if session := self.open_sessions.pop(member, None):
            session.close()

    def close_all(self) -> None:
        for member in list(self.open_sessions):
            self.close(member)


@contextmanager
def sessions(login: Login, request: Callable[[Member], Request], *, lock: bool) -> Iterator[Sessions]:
    result = Sessions(login, request, "update" if lock else "plan-update")
    with holding.heartbeats(result.open_sessions):
        try:
            yield result
        finally:
            result.close_all()
