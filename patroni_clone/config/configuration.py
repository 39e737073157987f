"""Where each value comes from: file or directory, environment, dynamic configuration, defaults; and the reload."""

from __future__ import annotations

import json
import logging
import os
import re
import stat
import tempfile
from collections.abc import Iterable, Mapping, MutableMapping
from typing import Any

from ..domain.key import left_empty
from ..domain.parameter import Catalogue
from ..domain.tags import Tags
from ..domain.timing import MINIMA, Timing, adjusted
from ..domain.values import parse_bool, same_values
from . import schema, versions
from .checks.fatal import check_dynamic
from .checks.parameters import own_parameter_findings
from .checks.spelling import two_readings
from .checks.storable import without_unstorable
from .checks.unused import without_effect
from .document import Retyped, Where, nowhere
from .finding import MOST_NAMED, Finding, abridged
from .merging import merge
from .passwords import resolved
from .redact import changes
from .sources import ConfigError, EmptyConfigError, Source, modernised
from .usable import prepare_local, remarks, usable_dynamic
from .validation import validate_dynamic
from .versions import CACHE

logger = logging.getLogger(__name__)

_LINE = re.compile(r"line \d+, column \d+")
_FIXED = tuple(
    key.path
    for key in schema.LOCAL.values()
    if key.reload == "restart" and key.kind != "mapping" and key.path not in schema.ALTERNATIVES
)
"""Paths whose values change only with a restart of the daemon."""


def _guards_data(finding: Finding) -> bool:
    """Whether a default in place of what was meant could cost data. The name may be misspelt: `synchronous-mode`."""
    names = (name.lower().replace("-", "").replace("_", "") for name in (finding.path, finding.meant))
    return any(name.startswith(("standby", "sync")) for name in names)


def _default_meant(finding: Finding, value: object) -> bool:
    """Whether the default is what was meant, as with `synchronous_mode_count: 1`."""
    if value is None:
        return False
    meant = schema.DYNAMIC.get(schema.nearest(finding.path, schema.DYNAMIC) or "")
    return left_empty(value) or (meant is not None and same_values(value, meant.default))


def _misplaced_guard(finding: Finding, local: Mapping[str, Any], initial: Mapping[str, Any]) -> bool:
    """Whether a member's file asks for a standby cluster or synchronous mode, but not in `bootstrap.dcs`."""
    name = (finding.meant or finding.path).rpartition(".")[2]
    value = schema.lookup(local, finding.path)
    wanted = bool(value) and parse_bool(value) is not False
    return name in ("standby_cluster", "synchronous_mode") and wanted and name not in initial


class Config:
    """The configuration in use. Read from any thread; changed (set_dynamic, reload_local) by the loop's thread only.

    `local`: files and environment; `dynamic`: the raw dynamic configuration in use; `effective`: both merged, with
    `scope name namespace ttl loop_wait retry_timeout restapi ctl tags watchdog log bootstrap postgresql` and the
    section of the store. Treat all three as read-only: a change replaces them.
    """

    def __init__(self, source: Source, local: Mapping[str, Any], *, lenient: bool = False) -> None:
        """`lenient`: no server is run with it. Raises ConfigError otherwise if `{version}` can stand for two."""
        self._source = source
        self.version, self.version_proved = "", False
        """Major version that `{version}` stands for, once it is needed; and whether the data directory has shown it."""
        self._written, self._lenient, self._wal_waits = local, lenient, False
        self.local: Mapping[str, Any] = {}
        self.local = self._with_version(local)
        self.dynamic: Mapping[str, Any] = {}
        self._understood: Mapping[str, Any] = {}
        self.timing = Timing()
        self.effective: dict[str, Any] = {}
        self._said: set[str] = set()
        self._where: Where = nowhere
        self._retyped: tuple[Retyped, ...] = ()
        self._remarks: tuple[str, ...] = ()
        self.unapplied: Mapping[str, str] = {}
        """Why the last reload or the dynamic configuration is not in force, by topic; '' if it is."""
        self._cached: Mapping[str, Any] | None = None
        self._cached_for: str | None = None
        self._rebuild()

    def __repr__(self) -> str:
        return f"Config(from {self._source}, scope={self.local.get('scope')!r}, name={self.local.get('name')!r})"

    @classmethod
    def load(cls, path: str | None, environ: MutableMapping[str, str]) -> Config:
        """The daemon's configuration. Removes `PATRONI_*` from `environ`. Raises ConfigError."""
        source = Source(path, environ)
        read = source.read()
        local, sentences = prepare_local(read)
        if path and not os.path.exists(path):
            sentences.append(f"The configuration file {path} does not exist: using the environment alone")
        config = cls(source, local)
        config._where, config._retyped = read.where(), tuple(read.file.retyped.values())
        config._remarks = (*sentences, *remarks(read.file))
        config._say(config._remarks)
        return config

    @classmethod
    def load_for_ctl(cls, path: str | None, environ: MutableMapping[str, str]) -> Config:
        """For patronictl: nothing is required or checked, and no value is commented on. Raises ConfigError when a
        file is no YAML mapping; a path that does not exist and an empty configuration are the caller's to judge."""
        source = Source(path, environ)
        try:
            read = source.read()
            local = read.merged
            for path in ("scope", "namespace"):
                if path in read.file.retyped:
                    logger.warning("%s", two_readings(read.file.retyped[path]))
        except EmptyConfigError:
            local = {}
        local, warnings = resolved(modernised(local), leave=("postgresql", "bootstrap"), lenient=("restapi", "ctl"))
        for warning in warnings:
            logger.warning("%s", warning)
        usable = {k: v for k, v in local.items() if k in schema.FOREIGN_SECTIONS or _whole(k, v)}
        return cls(source, usable, lenient=True)

    @property
    def place(self) -> str:
        """Where the local configuration comes from, for messages."""
        return str(self._source)

    def remarks(self, catalogue: Catalogue) -> list[str]:
        """What is wrong with the local configuration as it was last read, also by what the server knows."""
        parameters = own_parameter_findings(self.local.get("postgresql"), catalogue) if catalogue else ()
        return [*self._remarks, *(f"{self._where(finding.path)}{finding.text}" for finding in parameters)]

    def place_of_parameter(self, name: str) -> str:
        """Where a parameter of PostgreSQL is set; empty if that is not known."""
        section = self.local.get("postgresql")
        for group, parameters in section.items() if isinstance(section, Mapping) else ():
            if str(group).startswith(("parameters", "recovery_conf")) and isinstance(parameters, Mapping):
                for given in parameters:
                    if str(given).lower() == name.lower():
                        return self._where(f"postgresql.{group}.{given}").removesuffix(": ")
        shared = schema.lookup(self.dynamic, "postgresql.parameters") or {}
        known = any(str(given).lower() == name.lower() for given in shared)
        return "in the dynamic configuration: patronictl edit-config" if known else ""

    @property
    def tags(self) -> Tags:
        return Tags(self.effective["tags"])

    def set_dynamic(self, data: Mapping[str, Any] | None) -> bool:
        """Use another dynamic configuration; whether something changed.

        Absent, empty or unusable ones change nothing: the old one stays in use, and the reason is logged.
        """
        if not data:
            return False
        try:
            timing, warnings = check_dynamic(data)
        except ValueError as error:
            self._say([f"Exception when setting dynamic_configuration: {error}. The previous one stays in use."])
            self._set_unapplied("dynamic", f"The dynamic configuration was not applied: {error}")
            return False
        self._set_unapplied("dynamic", "")
        if same_values(data, self.dynamic):
            return False
        for warning in warnings:
            logger.warning("%s", warning)
        result = validate_dynamic(data)
        self._say([finding.text for finding in result.problems])
        _log_changes("Dynamic configuration changed: %s: %s%s", [*changes(self.dynamic, data)] if self.dynamic else [])
        self.dynamic, self.timing, self._understood = dict(data), timing, usable_dynamic(result)
        self._rebuild()
        return True

    def start_dynamic(self, stored: Mapping[str, Any] | None, *, new_cluster: bool = False, cached: bool = True) -> str:
        """Use the first dynamic configuration of store, cache (unless that is not `cached` here, but came with half a
        copy) and `bootstrap.dcs`, and return its origin.

        Raises ConfigError when it comes down to `bootstrap.dcs` and that cannot be used. A `new_cluster` would keep
        what is misread there: it could accept writes although it was meant to follow another cluster, or lose commits
        although it was meant to be synchronous. Any other misread value is logged, and its default applies.
        """
        if self._in_use(stored):
            return "store"
        if cached and self.load_cache():
            return "cache"
        first = schema.lookup(self.local, "bootstrap.dcs") or {}
        try:
            check_dynamic(first)
        except ValueError as error:
            place = self._where("bootstrap.dcs")
            raise ConfigError(f"{place}bootstrap.dcs cannot be used: {error}. Correct it in {self._source}.") from None
        result = validate_dynamic(first)
        wrong = [
            self._in_bootstrap(finding)
            for finding in result.findings
            if (finding.refused or finding.meant)
            and _guards_data(finding)
            and not _default_meant(finding, schema.lookup(first, finding.path))
        ]
        wrong += [
            f"{self._where(finding.path)}{finding.text}"
            for finding in without_effect(self.local)
            if _misplaced_guard(finding, self.local, first)
        ]
        if self.local.get("bootstrap") is not None and not self._has_data():
            wrong += [two_readings(found) for found in self._retyped if not found.path.startswith("tags.")]
        if new_cluster and wrong:
            reasons = "\n".join(wrong)
            raise ConfigError(f"{reasons}\nNo cluster is created with this. Correct it in {self._source}.")
        self._say([self._in_bootstrap(finding) for finding in result.problems])
        self._said.update(finding.text for finding in result.problems)
        return "bootstrap.dcs" if self._in_use(without_unstorable(result.data)) else "defaults"

    def _has_data(self) -> bool:
        """Whether there is a server already, whose roles and members are known by the names and passwords in use."""
        return os.path.exists(os.path.join(os.path.dirname(self._cache_path()), "PG_VERSION"))

    def _in_bootstrap(self, finding: Finding) -> str:
        return f"{self._where(f'bootstrap.dcs.{finding.path}')}bootstrap.dcs.{finding.text}"

    def _in_use(self, data: Mapping[str, Any] | None) -> bool:
        """Use a dynamic configuration, which may be in use already; False: there is none, or it is unusable."""
        return self.set_dynamic(data) or (bool(data) and same_values(data, self.dynamic))

    def reload_local(self) -> bool:
        """Read files and environment again; whether something changed. On errors the old configuration stays."""
        try:
            read = self._source.read()
            written, sentences = prepare_local(read, self._written)
            local = self._with_fixed_values(self._with_version(written))
        except ConfigError as error:
            logger.error("Exception when reloading local configuration from %s: %s", self._source, error)
            self._remarks = (f"The last reload changed nothing: {error}",)
            self._set_unapplied("local", self._remarks[0])
            return False
        self._set_unapplied("local", "")
        self._where = read.where()
        self._remarks = (*sentences, *remarks(read.file))
        self._say(self._remarks)
        self._written = {**written, "postgresql": self._with_former_places(written, local)}
        if same_values(local, self.local):
            logger.info("No local configuration items changed.")
            return False
        if not same_values(_initial_dynamic(local), _initial_dynamic(self.local)):
            logger.warning(
                "bootstrap.dcs changed, but it is used only when a new cluster is made. "
                "Change the running cluster with: patronictl edit-config"
            )
        found = [(path, change) for path, change in changes(self.local, local) if not path.startswith("bootstrap.")]
        _log_changes("Configuration changed: %s: %s%s", found)
        self.local = local
        self._rebuild()
        return True

    def _set_unapplied(self, topic: str, text: str) -> None:
        self.unapplied = {**self.unapplied, topic: text}

    def hold_wal(self, waits: bool) -> bool:
        """Whether the archive has the WAL of another major version, so that this server must not use it; see
        `versions.without_archive`. Gives whether that has changed the configuration."""
        if waits is self._wal_waits:
            return False
        before, self._wal_waits = self.effective, waits
        self._rebuild()
        return not same_values(before, self.effective)

    def use_version(self, version: str, *, wal_waits: bool = False) -> None:
        """The cluster has this major version: `{version}` stands for it from now on. `wal_waits`: see `hold_wal`."""
        self.version, self.version_proved, self._wal_waits = version, True, wal_waits
        self.local = self._with_version(self._written)
        self._rebuild()

    def late_version(self) -> str:
        """The version of data that have appeared since `{version}` was only guessed, as their volume was mounted late;
        '' if there are none."""
        if not self.version or self.version_proved:
            return ""
        try:
            return versions.present(self._written["postgresql"])
        except ConfigError:
            return ""

    def for_version(self, version: str) -> dict[str, Any]:
        """The effective section `postgresql` as it would be with this major version."""
        written = merge(self._written, self._understood, self.timing)["postgresql"]
        section = versions.filled(written, version)
        return versions.without_archive(section, written) if self._wal_waits else section

    def load_cache(self) -> bool:
        """Use the dynamic configuration kept in the data directory, if there is one."""
        try:
            with open(self._cache_path(), encoding="utf-8") as file:
                data = json.load(file)
        except FileNotFoundError:
            return False
        except (OSError, ValueError) as error:
            logger.error("Exception when loading file: %s: %s. It is ignored.", self._cache_path(), error)
            return False
        if not isinstance(data, dict):
            logger.error("Exception when loading file: %s: it is no JSON object. It is ignored.", self._cache_path())
            return False
        used = self._in_use(data)
        self._cached = self.dynamic
        return used

    def save_cache(self, started: str | None = None) -> None:
        """Write the dynamic configuration in use (adjusted) into the data directory if it changed since; best effort.

        Call it only while the data directory holds a server. `started`: when that was started, if it answers. A copy or
        pg_rewind before may have brought the file of the source, which in a standby cluster is that of the other
        cluster.
        """
        started = started or self._cached_for
        if (self._cached is self.dynamic and self._cached_for == started) or not self.dynamic:
            return
        was_adjusted = bool(adjusted(self.dynamic)[1])
        timers = {name: getattr(self.timing, name) for name in MINIMA if was_adjusted or name in self.dynamic}
        adjusted_copy = {**self.dynamic, **timers}
        try:
            _write_like_directory(self._cache_path(), json.dumps(adjusted_copy))
        except OSError as error:
            self._say([f"The dynamic configuration could not be saved in {self._cache_path()}: {error.strerror}"])
            return
        self._cached, self._cached_for = self.dynamic, started

    def _cache_path(self) -> str:
        return os.path.join(str(schema.lookup(self.local, "postgresql.data_dir") or ""), CACHE)

    def _rebuild(self) -> None:
        self.effective = self._with_version(merge(self.local, self._understood, self.timing))
        if self._wal_waits:
            written = merge(self._written, self._understood, self.timing)["postgresql"]
            self.effective["postgresql"] = versions.without_archive(self.effective["postgresql"], written)
        self._say(self.tags.conflicts)

    def _with_version(self, config: Mapping[str, Any]) -> dict[str, Any]:
        """The configuration with the version in its paths and commands. Raises ConfigError."""
        section = config.get("postgresql")
        if not versions.used(section):
            return dict(config)
        if not self.version:
            try:
                found = versions.present(section)
                if in_use := self.local.get("postgresql"):  # a reload may name a directory that is not there yet
                    found = versions.present(in_use) or found
            except ConfigError:
                if not self._lenient:
                    raise
                return dict(config)
            self.version, self.version_proved = found or versions.newest_installed(section), bool(found)
        return {**config, "postgresql": versions.filled(section, self.version or versions.MARK)}

    def _with_former_places(self, written: Mapping[str, Any], used: Mapping[str, Any]) -> dict[str, Any]:
        """The section `postgresql` as it was written, but for paths that only a restart of the daemon changes."""
        section, before = dict(written["postgresql"]), self._written["postgresql"]
        now = self._with_version(written)["postgresql"]
        for name in versions.PLACES:
            if now.get(name) != used["postgresql"].get(name):
                section[name] = before.get(name)
        return section

    def _say(self, sentences: Iterable[str]) -> None:
        """Log each sentence once: a reload does not repeat known warnings, even if they stand on another line now."""
        new = []
        for sentence in sentences:
            known = _LINE.sub("", sentence)
            if known not in self._said:
                self._said.add(known)
                new.append(sentence)
        for sentence in abridged(new, "remarks on the configuration"):
            logger.warning("%s", sentence)

    def _with_fixed_values(self, new: dict[str, Any]) -> dict[str, Any]:
        """A new local configuration with the values that only a restart of the daemon changes."""
        for path in _FIXED:
            before, after = schema.lookup(self.local, path), schema.lookup(new, path)
            self._set_unapplied(path, "")
            if not same_values(before or "", after or ""):
                logger.warning("%s changed, but that takes effect only with a restart of this daemon", path)
                self._set_unapplied(path, f"The change of {path} takes effect only when the daemon is restarted")
                parts = path.split(".")
                new = schema.without(new, parts) if before is None else schema.replaced(new, parts, before)
        return new


def _initial_dynamic(local: Mapping[str, Any]) -> Any:
    return schema.lookup(local, "bootstrap.dcs") or {}


def _log_changes(line: str, found: list[tuple[str, str]]) -> None:
    for path, change in found[:MOST_NAMED]:
        logger.info(line, path, change, _takes_effect(path))
    if len(found) > MOST_NAMED:
        logger.info("Further changes of the configuration are not shown: %d", len(found) - MOST_NAMED)


def _takes_effect(path: str) -> str:
    """What a changed value needs beyond this reload. For server parameters PostgreSQL's reload logs it."""
    key = schema.find(path, schema.LOCAL)
    if key is None or key.reload != "server":
        return ""
    return " (effective after a restart of PostgreSQL: patronictl restart)"


def _whole(section: str, value: object) -> bool:
    """Whether a section can be used by patronictl: the right kind of thing."""
    key = schema.LOCAL.get(section)
    return key is None or key.kind != "mapping" or isinstance(value, Mapping)


def _write_like_directory(path: str, text: str) -> None:
    """Replace a file at once, readable by whom its directory is readable by (owner, perhaps group). Raises OSError."""
    directory = os.path.dirname(path)
    mode = 0o640 if os.stat(directory).st_mode & stat.S_IRGRP else 0o600
    descriptor, temporary = tempfile.mkstemp(prefix=os.path.basename(path), dir=directory)
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            file.write(text)
            os.fchmod(file.fileno(), mode)
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
