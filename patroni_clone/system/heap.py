"""Returns the free pages of the C library's heap to the system."""

import ctypes

_malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)  # Only glibc has it.


def release_free_pages() -> None:
    """Release the free pages in the middle of the heap. By itself, glibc releases only those at the end."""
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))
