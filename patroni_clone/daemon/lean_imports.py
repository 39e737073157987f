"""Imports modules without the parts that the daemon never reads.

* The annotations of functions take 5 MiB. Python keeps each function's annotations as a second function,
  `__annotate__`. They are freed as soon as their module has been imported, so that the next module reuses the memory.
  Classes keep their annotations, because msgspec reads them.
* The docstrings take 1 MiB. The bytecode of `compileall -o 2` lacks them and the `assert` statements, so it is
  preferred if the installation has it. `python -OO` would also remove the assertions of the libraries.
* Some libraries import modules for functions that the daemon never calls. Those imports are made lazy.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import FunctionType, ModuleType

_PREFIX = f"{__name__.partition('.')[0]}."
_LIBRARIES = ("urllib3.", "hpack.")
"""These libraries have many annotations, and never read them."""
_UNUSED_IMPORTS = {
    "logging.handlers": ("pickle",),
    "urllib3.fields": ("mimetypes",),
    "urllib3.http2": ("importlib.metadata",),
}
"""Only the standard library may be imported late, because pip may replace any other file while the daemon runs."""
_HEADER_BYTES = 16
"""The header of a bytecode file identifies the version of Python and of the source."""


def use_lean_imports() -> None:
    """Install the loader for the modules that are imported from now on."""
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder)


class _Finder:
    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        wanted = name.startswith((_PREFIX, *_LIBRARIES)) or name in _UNUSED_IMPORTS
        spec = PathFinder.find_spec(name, path, target) if wanted else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    def get_data(self, path: str) -> bytes:
        data = super().get_data(path)
        if path.endswith(".pyc") and self.name.startswith(_PREFIX):
            with suppress(OSError):
                optimized = super().get_data(f"{path.removesuffix('.pyc')}.opt-2.pyc")
                if optimized[:_HEADER_BYTES] == data[:_HEADER_BYTES]:  # An upgrade with pip leaves the outdated file.
                    return optimized
        return data

    def exec_module(self, module: ModuleType) -> None:
        if module.__name__ in _UNUSED_IMPORTS:
            vars(module)["__lazy_modules__"] = _UNUSED_IMPORTS[module.__name__]
        super().exec_module(module)
        for value in list(vars(module).values()):
            _free_annotations(value, module.__name__)


def _free_annotations(value: object, module: str, prefix: str = "") -> None:
    """Free the annotations of a function of `module`, or of the methods of a class whose name begins with `prefix`."""
    match value:
        case FunctionType() if value.__module__ == module:
            value.__annotate__ = None
        case classmethod(__func__=function) | staticmethod(__func__=function) | property(fget=function):
            _free_annotations(function, module)
        case type() if value.__module__ == module and value.__qualname__.startswith(prefix):
            for member in list(vars(value).values()):
                _free_annotations(member, module, f"{value.__qualname__}.")
