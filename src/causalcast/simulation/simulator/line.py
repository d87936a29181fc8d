"""One direction of a line between two regions, whose bandwidth all senders share."""

from bisect import bisect_right


class SharedLine:
    """Books the time that copies take on the line.

    A copy is booked when it is sent, and may leave its sender's own queue much later. So the line keeps its busy
    periods, and a later booking fills the idle time between them. The line is then never idle while a copy waits.
    """

    def __init__(self, bits_per_second: int) -> None:
        self._bits_per_second = bits_per_second
        self._begins: list[int] = []
        self._ends: list[int] = []
        """The busy periods that have not ended, in order; none touches another. At most one for each copy in flight."""

    def book(self, now_ns: int, ready_ns: int, wire_bytes: int) -> int:
        """Return when a copy that reaches the line at `ready_ns` has passed it."""
        begins = self._begins
        ends = self._ends
        past = bisect_right(ends, now_ns)
        del begins[:past], ends[:past]
        first = bisect_right(ends, ready_ns - 1)
        begin_ns = min(ready_ns, begins[first]) if first < len(begins) else ready_ns
        left_ns = -(-wire_bytes * 8_000_000_000 // self._bits_per_second)
        time_ns = ready_ns
        last = first
        while last < len(begins) and begins[last] - time_ns < left_ns:
            left_ns -= max(begins[last] - time_ns, 0)
            time_ns = ends[last]
            last += 1
        done_ns = time_ns + left_ns
        is_touching = last < len(begins) and begins[last] == done_ns
        ends[first : last + is_touching] = [ends[last] if is_touching else done_ns]
        begins[first : last + is_touching] = [begin_ns]
        return done_ns
