"""Password files: lines as libpq reads them, never readable by others."""

import os
import stat

import pytest

from patroni_clone.postgresql.configuration.pgpass import pgpass_lines, same_pgpass, secret_environment, write_pgpass


@pytest.mark.parametrize(
    ("conn", "lines"),
    [
        ({"host": "h", "port": 5432, "user": "u", "password": "p"}, ["h:5432:*:u:p"]),
        ({"host": "h", "user": "u"}, []),
        ({"password": "p"}, ["*:*:*:*:p"]),
        ({"host": "::1", "port": 1, "user": "a:b", "password": "c\\d:e"}, [r"\:\:1:1:*:a\:b:c\\d\:e"]),
        ({"host": "a,b", "port": 1, "user": "u", "password": "p"}, ["a:1:*:u:p", "b:1:*:u:p"]),
        ({"host": "a,b", "port": "1,2", "user": "u", "password": "p"}, ["a:1:*:u:p", "b:2:*:u:p"]),
        ({"host": "/s", "port": 1, "user": "u", "password": "p"}, ["/s:1:*:u:p", "localhost:1:*:u:p"]),
    ],
)
def test_lines(conn, lines):
    assert pgpass_lines(conn) == lines


def test_file_is_private_and_replaced_as_a_whole(tmp_path):
    path = tmp_path / "pgpass"
    path.write_text("old:1:*:u:p\n")
    path.chmod(0o644)
    write_pgpass(str(path), ["h:1:*:u:p", "i:1:*:u:p"])
    assert path.read_text() == "h:1:*:u:p\ni:1:*:u:p\n"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert same_pgpass(str(path), ["h:1:*:u:p", "i:1:*:u:p"])
    assert not same_pgpass(str(path), ["h:1:*:u:p"])
    assert not same_pgpass(str(tmp_path / "absent"), [])


def test_a_file_that_others_may_read_is_corrected(tmp_path):
    """libpq ignores such a password file, so the standby could not reconnect."""
    path = tmp_path / "pgpass"
    write_pgpass(str(path), ["h:1:*:u:p"])
    path.chmod(0o755)
    assert same_pgpass(str(path), ["h:1:*:u:p"])
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("letter", "\r\x85\u2028\f")
def test_a_password_with_a_rare_letter_is_not_written_again_and_again(tmp_path, letter):
    lines = pgpass_lines({"host": "h", "password": f"a{letter}b"})
    write_pgpass(str(tmp_path / "pgpass"), lines)
    assert same_pgpass(str(tmp_path / "pgpass"), lines)


def test_secrets_live_as_long_as_their_command():
    with secret_environment({"host": "h", "user": "u", "password": "p", "sslpassword": "s"}) as env:
        assert env["PGSERVICE"] == "secrets"
        files = [env["PGPASSFILE"], env["PGSERVICEFILE"]]
        assert [stat.S_IMODE(os.stat(path).st_mode) for path in files] == [0o600, 0o600]
        with open(files[0], encoding="utf-8") as stream:
            assert stream.read() == "h:*:*:u:p\n"
    assert not any(os.path.exists(path) for path in files)
    with secret_environment({"host": "h"}) as env:
        assert env == {}
