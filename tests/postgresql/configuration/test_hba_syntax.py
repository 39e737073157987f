"""`--validate-config` reads the lines of pg_hba as the server does."""

from pathlib import Path

import pytest

from patroni_clone.configtool.effects import effects
from patroni_clone.domain.hba_fields import fields, items, unquoted
from testbed.postgresql.postgres import member_config, primary

LINES = [
    "host all, replication all 127.0.0.1/32 trust",
    "host a,  b,\tc d, e 10.0.0.1 255.255.255.255 md5",
    'host "my shop",b "Ann ""A"" #1" 10.0.0.0/8 md5 # a "comment',
    'host all all "10.0.0.0/8" md5',
    '"local" all all trust',
    "host all ,b all md5#comment",
    "host all, replication all md5",
    "host a, b c, d 10.0.0.1 md5",
    "host all all 10.0.0.0/8 # md5",
    "local all all #trust",
    'host "my shop" all 10.0.0.1 md5',
    'host "my shop" all md5',
    'host "shop all 10.0.0.0/8 md5',
    "host all all 10.0.0.1 255.255.255.255",
    "host all all 10.0.0.0/255.0.0.0 md5",
    "host all all 10.0.0.0/8\N{NO-BREAK SPACE}md5",
]


@pytest.mark.ci
def test_the_validation_refuses_the_lines_that_the_server_refuses(tmp_path: Path) -> None:
    with primary(member_config(tmp_path)) as member:
        Path(member.query("SHOW hba_file")[0][0]).write_text("\n".join(LINES), encoding="utf-8")
        rows = member.query("SELECT database, user_name, error FROM pg_hba_file_rules ORDER BY line_number")
    for line, (databases, users, error) in zip(LINES, rows, strict=True):
        assert any(effects({"bootstrap": {"pg_hba": [line]}})) == bool(error), line
        if not error:
            assert [[*map(unquoted, items(field))] for field in fields(line)[1:3]] == [databases, users]
