"""The pages in `shared_buffers` are listed through pg_buffercache."""

import subprocess

import pytest
from psycopg2.extensions import make_dsn

from patroni_clone.features.setup.installing.buffercache import CREATE
from patroni_clone.features.warm_cache._lister import list_cache
from patroni_clone.features.warm_cache.list_messages import ListRequest
from patroni_clone.features.warm_cache.ranges import decode
from testbed.postgresql.postgres import member_config, primary, short_directory


def test_shared_buffers_are_listed_without_a_temporary_file():
    parameters = {"shared_buffers": "1GB", "work_mem": "1MB", "temp_file_limit": 0}
    with short_directory() as where, primary(member_config(where, parameters=parameters)) as member:
        request = ListRequest(member.settings.data_dir, member.server.runtime.conn_kwargs())
        assert list_cache(request).lacks_extension
        member.query('CREATE SCHEMA "a ""%s{"; CREATE EXTENSION pg_buffercache SCHEMA "a ""%s{"')
        member.query("CREATE TABLE t (x text); INSERT INTO t SELECT repeat('x', 1000) FROM generate_series(1, 70)")
        [(filenode,)] = member.query("SELECT pg_relation_filenode('t')")
        result = list_cache(request)
    assert (result.problem, result.lacks_extension) == ("", False)
    found = [bits for file, bits in decode(result.document).buffered.items() if file[2:] == (filenode, 0, 0)]
    assert found == [0b1111111111]


@pytest.mark.ci
def test_the_extension_of_setup_does_not_hinder_an_ordinary_owner():
    with short_directory() as where, primary(member_config(where, plain=True)) as member:
        login = member.server.runtime.conn_kwargs()
        request = ListRequest(member.settings.data_dir, login)
        member.query(f"{CREATE}; CREATE ROLE app; ALTER DATABASE postgres OWNER TO app")
        member.query("SET ROLE app; CREATE TABLE t (); GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC")
        options = ["--role=app", "--format=custom", f"--dbname={make_dsn(**login)}"]
        dump = subprocess.check_output([member.settings.program("pg_dump"), "--no-acl", *options], timeout=120)
        member.query("DROP TABLE t")
        subprocess.run([member.settings.program("pg_restore"), *options], input=dump, check=True, timeout=120)
        assert decode(list_cache(request).document).buffered
        member.query("ALTER EXTENSION pg_buffercache SET SCHEMA public")  # Release 1.6.0 has created it there.
        assert decode(list_cache(request).document).buffered
