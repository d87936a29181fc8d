"""`ChunkedMap` against a dict."""

import random

import pytest

from causalcast.store.data.types.chunks import ChunkedMap


@pytest.mark.parametrize("at_once", [1, 3, 4, 30])
def test_a_map_of_inserted_runs_is_like_any_other(limits, at_once):
    limits(CHUNK_ELEMENTS=4, MAX_OPEN_CHUNKS=2, MAX_CLOSED_BYTES=12)
    model = {bytes([2 * number]): b"x" * (number % 7) for number in range(30)}
    chunks = ChunkedMap()
    for start in range(0, len(model), at_once):
        chunks.insert_run(list(model)[start : start + at_once], list(model.values())[start : start + at_once])
    assert (list(chunks.items()), len(chunks)) == (list(model.items()), len(model))
    for field in map(int.to_bytes, random.Random(1).sample(range(60), 60)):
        value = None if field in model else b"new"
        assert chunks.swap(field, value) == model.pop(field, None)
        model |= {} if value is None else {field: value}
        assert list(chunks.items()) == sorted(model.items())


@pytest.mark.sampled(3)
@pytest.mark.parametrize("elements", [1, 2, 7])
@pytest.mark.parametrize("widths", [(0,), (2,), (0, 1, 200)])
def test_runs_are_a_sorted_mapping(limits, elements, widths):
    limits(CHUNK_ELEMENTS=elements, MAX_OPEN_CHUNKS=2, MAX_CLOSED_BYTES=12)
    for seed in range(4):
        rng, chunks, model = random.Random(seed), ChunkedMap(), {}
        for step in range(300):
            number = rng.randrange(40)
            field = bytes([number]) + bytes([number // 9]) * widths[number % len(widths)]
            value = None if rng.random() < (0.2 if step < 200 else 0.9) else rng.randbytes(rng.randrange(8))
            assert chunks.swap(field, value) == model.pop(field, None)
            model |= {} if value is None else {field: value}
            if rng.random() < 0.1:
                chunks.close()
            items, other = sorted(model.items()), bytes([rng.randrange(40)])
            start, stop = sorted(rng.choices(range(len(items) + 1), k=2))
            assert (list(chunks.items()), list(chunks), len(chunks)) == (items, sorted(model), len(items))
            assert list(chunks.between(start, stop)) == items[start:stop]
            assert list(chunks.between(start, stop, reverse=True)) == items[start:stop][::-1]
            assert (chunks.get(other), chunks.rank(other)) == (model.get(other), sum(each < other for each in model))
            assert list(chunks.after(other, field)) == [each for each in items if other < each[0] <= field]
            assert start == len(items) or chunks.at(start) == items[start]
            assert chunks.values_between(start, stop) == [value for _, value in items[start:stop]]
            assert chunks.size() == sum(len(field) + len(value) for field, value in items)
            empty = [(rank, field) for rank, (field, value) in enumerate(items) if not value]
            assert list(chunks.occurrences(b"", stop, False)) == [each for each in empty if each[0] < stop]
            backward = [each for each in empty[::-1] if each[0] >= start]
            assert list(chunks.occurrences(b"", len(items) - start, True)) == backward
            if rng.random() < 0.1:
                low, high = sorted((other, field))
                taken = chunks.take(low, high)
                assert list(taken.items()) == [each for each in items if low <= each[0] <= high]
                if rng.random() < 0.8:
                    chunks.put_back(taken)
                else:
                    model = {field: value for field, value in items if not low <= field <= high}
