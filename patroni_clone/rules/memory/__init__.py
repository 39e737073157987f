"""What the loop remembers from one cycle to the next.

Each `*_memory` module owns one group of fields and defines every transition of that group. A transition is an
`UpdateMemory` step: a rule returns it, and the loop passes it to `LoopState.apply`. `a | b` applies two at once.
"""

from .loop_memory import LoopMemory

__all__ = ["LoopMemory"]
