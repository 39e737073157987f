"""The list of cached ranges survives its encoding, stays small, and is refused if it is malformed."""

import base64
import json
import random
import zlib
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from patroni_clone.features.warm_cache.ranges import Segment, count, decode, encode, first, runs, stretched

OIDS, BITS = st.integers(0, 2**32 - 1), st.integers(1, 2**300)
BLOCKS = st.dictionaries(st.builds(Segment, OIDS, OIDS, OIDS, st.integers(0, 3), OIDS), BITS, max_size=4)


def document(records: bytes, step: int = 1) -> str:
    return json.dumps({"step": step, "ranges": base64.b64encode(zlib.compress(records)).decode()})


def numbers(bits: int) -> list[int]:
    return [n for n in range(bits.bit_length()) if bits >> n & 1]


@given(BLOCKS, BLOCKS)
def test_a_small_list_is_exact(buffered, cached):
    assert decode(encode(buffered, cached)) == (buffered, cached, 1)


@given(BITS, st.integers(1, 20))
def test_the_operations_agree_with_those_on_lists(bits, size):
    assert numbers(first(bits, size)) == numbers(bits)[:size]
    assert [n for run in runs(bits, size) for n in range(*run)] == numbers(bits)
    assert max(end - start for start, end in runs(bits, size)) <= size
    assert numbers(stretched(bits, size, 200)) == [n for n in range(200) if bits >> n // size & 1]


@given(st.text() | st.builds(document, st.binary(max_size=80)))
def test_any_document_yields_only_numbers_or_is_refused(text):
    with suppress(ValueError):
        found = decode(text)
        assert all(type(n) is int for segment in (*found.buffered, *found.cached) for n in segment)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (lambda: document(b"") + " " * 2_000_000, "larger than"),
        (lambda: document(bytes(40 << 20)), "too many"),
        (lambda: document(bytes(18) + b"\xff" * 4), "truncated"),
        (lambda: document(b"", step=1 << 40), "step"),
        (lambda: '{"state": "running"}', "missing"),
    ],
)
def test_a_malformed_or_oversized_list_is_refused(text, reason):
    with pytest.raises(ValueError, match=reason):
        decode(text())


def test_256_gb_fit_in_2_mb_even_if_most_blocks_are_scattered():
    generator, whole = random.Random(1), (1 << 131072) - 1
    cached = {Segment(1663, 1, 2, 0, n): generator.getrandbits(131072) if n else whole for n in range(511)}
    text = encode({}, cached)
    found = decode(text)
    assert len(text) <= 2_000_000
    assert count(found.cached) * found.step * 8192 == pytest.approx(256 << 30, rel=0.01)
    assert stretched(found.cached[Segment(1663, 1, 2, 0, 0)], found.step, 131072) == whole


def test_the_smallest_of_too_many_files_are_omitted():
    generator, large = random.Random(1), Segment(1663, 1, 2, 0, 0)
    small = {Segment(*(generator.getrandbits(32) for _ in range(3)), 0, 0): 1 for _ in range(120_000)}
    found = decode(encode({}, {**small, large: 0b1011}))
    assert found.cached[large] == 0b1011
    assert len(small) / 2 < len(found.cached) < len(small)
