"""The fields of a request in any protocol, and the sizes at which each of its lists and texts is tried."""
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

# The name of the topic, the group, the subject and the transactional id, so that any text names something that exists.
NAME = b"usual"
# Stands for the topic's id, which changes when a request deletes the topic.
TOPIC_ID = b"<the topic's id>"
USUAL_COUNT = 3
# Nearly all the elements that a request may have.
ELEMENTS = 249_980
BLOCK_BYTES = 1 << 18

# A request. A large one names the same block many times, because copies of 100 MB would take longer than the node does.
Pieces = list[bytes]
# The values from 0 on, by a sample of their encoding.
DISTINCT: dict[bytes, list[bytes]] = {}


def size_of(pieces: Pieces) -> int:
    return sum(map(len, pieces))


def repeated(unit: bytes, count: int) -> Pieces:
    in_block = BLOCK_BYTES // max(len(unit), 1) + 1
    blocks, rest = divmod(max(count, 0), in_block)
    return ([unit * in_block] * blocks if blocks else []) + [unit * rest]


def with_topic_id(pieces: Pieces, topic_id: bytes) -> Pieces:
    if size_of(pieces) < BLOCK_BYTES:
        pieces = [b"".join(pieces)]
    replaced = {piece: piece.replace(TOPIC_ID, topic_id) for piece in set(pieces)}
    return [replaced[piece] for piece in pieces if piece]


@dataclass(eq=False)
class Field:
    """`kind` is fixed, number, text, list or struct. `wire` is for the protocol's encoder."""
    kind: str
    name: str = ""
    usual: bytes = b""
    parts: list[Field] = field(default_factory=list)
    wire: str = ""

    def walk(self, above: str = "") -> Iterator[tuple[str, Field]]:
        path = f"{above}.{self.name}".strip(".")
        yield path, self
        for part in self.parts:
            yield from part.walk(path)


class Case(NamedTuple):
    label: str
    # Builds the request, and returns the function that sends it and describes the response.
    prepare: Callable[[], Callable[[], str]]


class Encoding:
    """Encodes requests with other sizes than the usual ones."""
    # Bytes of the largest request, and the largest list and text that pass the protocol's guard.
    frame: int
    longest_list: int
    longest_text: int

    def wrap(self, of: Field, content: Pieces, count: int) -> Pieces:
        raise NotImplementedError

    def number(self, of: Field, value: int) -> bytes:
        """The encoding of any value below a million has the same length."""
        raise NotImplementedError

    def elements(self, of: Field) -> int:
        """The elements that the guard counts for each one of this list."""
        return sum(one.kind == "list" for _, one in of.walk())

    def encode(self, of: Field, given: dict[Field, bytes] | None = None) -> bytes:
        return b"".join(self.pieces(of, {}, given=given))

    def pieces(self, of: Field, sizes: dict[Field, int], varied: Field | None = None, given: dict[Field, bytes] | None = None) -> Pieces:
        """The elements of the list `varied` differ in their first text or number."""
        count = sizes.get(of, 1)
        if given and of in given:
            content = [given[of]]
        elif of is varied:
            content = [self._distinct(of.parts[0], count)]
        elif of.parts:
            content = [piece for part in of.parts for piece in self.pieces(part, sizes, varied, given)]
            if count != 1:
                content = repeated(b"".join(content), count)
        else:
            content = [of.usual, *repeated(b"x", sizes.get(of, 0) - len(of.usual))]
        return self.wrap(of, content, count)

    def _distinct(self, element: Field, count: int) -> bytes:
        first = next((part for _, part in element.walk() if part.kind in ("text", "number")), None)
        if first is None:
            return self.encode(element) * count
        value = partial(self.number, first) if first.kind == "number" else b"n%06d".__mod__
        before, _, after = self.encode(element, {first: value(987_654)}).partition(value(987_654))
        known = DISTINCT.setdefault(value(987_654), [])
        known.extend(map(value, range(len(known), count)))
        return before + (after + before).join(known[:count]) + after

    def cases(self, request: Field, sender: Callable[[str, Pieces], Callable[[], str]]) -> Iterator[Case]:
        """`sender` gets the user and the bytes."""
        def case(label: str, sizes: dict[Field, int], varied: Field | None = None, user: str = "admin") -> Case:
            return Case(label, lambda: sender(user, self.pieces(request, sizes, varied)))

        yield case("usual", {})
        room = self.frame - len(self.encode(request)) - 1000
        for path, part in request.walk():
            if part.kind == "text":
                for size in sorted({10 * len(part.usual), min(self.longest_text, room), room}):
                    yield case(f"{path}: {size} bytes", {part: size})
            if part.kind != "list":
                continue
            fitting = room // len(self.encode(part.parts[0]))
            longest = min(self.longest_list, ELEMENTS // self.elements(part))
            for count in sorted({USUAL_COUNT, 10 * USUAL_COUNT, min(longest, fitting), fitting}):
                yield case(f"{path}: {count} equal", {part: count})
            if nested := [one for _, one in part.parts[0].walk() if one.kind == "list"]:
                # An empty list often stands for all.
                count = min(self.longest_list, ELEMENTS, fitting)
                yield case(f"{path}: {count} equal and empty", {part: count} | dict.fromkeys(nested, 0))
            most = min(longest, room // len(self._distinct(part.parts[0], 1)))
            for count in sorted({10 * USUAL_COUNT, most}):
                yield case(f"{path}: {count} distinct", {part: count}, part)
            yield case(f"{path}: {most} distinct, no ACL", {part: most}, part, "nobody")
            inner = {one for _, one in part.walk()}
            if names := [one for _, one in request.walk() if one.kind == "text" and one not in inner and one.usual == NAME]:
                for count in (1000, most // 2):
                    yield case(f"{path}: {count} with long names", {part: count} | dict.fromkeys(names, 30_000 // len(names)), part)


def varint(number: int) -> bytes:
    rest, out = number & (1 << 64) - 1, bytearray()
    while rest > 127:
        out.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*out, rest])
