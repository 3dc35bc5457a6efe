"""The model of the state machine: a tree whose nodes have numbers, inline data and chunks."""

from tidefs.deploy.fstest.stress.checkers import tree
from tidefs.deploy.fstest.stress.checkers.tree import TreeRefusedError
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code
from tidefs.fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES


class Node(tree.ModelInode):
    """An inode of the model."""

    def __init__(self, kind, number):
        super().__init__(kind, is_root=number == 1)
        self.number = number
        self.size = 0
        self.content = b""  # of an inline file, without the zeros at its end
        self.chunks = {}  # index -> Chunk
        self.dropped = {}  # index -> handle
        self.data_versions = 1


class Chunk:
    def __init__(self, handle, version):
        self.handle = handle
        self.version = version
        self.cut = -1
        self.tainted = 0  # data written up to this version may have been truncated


class Model:
    """The tree."""

    def __init__(self):
        self.nodes = {1: Node(Kind.DIRECTORY, 1)}
        self.next_inode = 2

    def node(self, number):
        if number not in self.nodes:
            raise TreeRefusedError(Code.STALE_HANDLE)
        return self.nodes[number]

    def directory(self, number):
        node = self.node(number).as_directory()
        if not node.expected_links():
            raise TreeRefusedError(Code.NO_ENTRY)
        return node

    def file(self, number):
        node = self.node(number)
        if node.kind is Kind.DIRECTORY:
            raise TreeRefusedError(Code.IS_A_DIRECTORY)
        if node.kind is not Kind.FILE:
            raise TreeRefusedError(Code.INVALID)
        return node

    # --- the operations

    def make(self, parent, name, kind):
        number = self.next_inode
        self.nodes[number] = self.directory(parent).make(name, Node(kind, number))
        self.next_inode += 1
        return number

    def open_or_make(self, parent, name):
        node = self.directory(parent).names.get(name)
        if node is None:
            return self.make(parent, name, Kind.FILE)
        if node.kind is not Kind.FILE:
            raise TreeRefusedError(Code.IS_A_DIRECTORY if node.is_directory else Code.EXISTS)
        return node.number

    def link(self, number, parent, name):
        """Unlike Linux, the servers check the inode before the name."""
        node = self.node(number)
        if node.is_directory or not node.links:
            raise TreeRefusedError(Code.NOT_PERMITTED if node.is_directory else Code.NO_ENTRY)
        self.directory(parent).link(name, node)

    def unlink(self, parent, name):
        return self.directory(parent).unlink(name).number

    def rmdir(self, parent, name):
        return self.directory(parent).rmdir(name).number

    def rename(self, parent, name, new_parent, new_name, flags):
        """Unlike Linux, the servers compare the kinds first if the target contains the source."""
        try:
            self.directory(parent).rename(name, self.directory(new_parent), new_name, flags)
        except TreeRefusedError as refusal:
            if Code.IS_A_DIRECTORY in refusal.codes:
                raise TreeRefusedError(Code.IS_A_DIRECTORY) from None
            raise

    def resize(self, number, size):
        node = self.file(number)
        if size < node.size:
            node.content = node.content[:size].rstrip(b"\0")
            for index in [index for index in node.chunks if index * CHUNK_BYTES >= size]:
                handle = node.chunks.pop(index).handle
                node.dropped[index] = max(handle, node.dropped.get(index, 0))
            self.cut(node, size)
        if size > node.size:
            self.cut(node, node.size)
        if size != node.size:
            node.data_versions += 1
        node.size = size

    def cut(self, node, size):
        """Record a pending truncation of the chunk that contains offset ``size``."""
        middle = node.chunks.get(size // CHUNK_BYTES)
        if middle is not None and size % CHUNK_BYTES:
            cuts = [size % CHUNK_BYTES, middle.cut]
            middle.cut = min(cut for cut in cuts if cut >= 0)
            middle.tainted = middle.version

    def cut_tail(self, handle):
        for node in self.nodes.values():
            for index, chunk in node.chunks.items():
                if chunk.handle == handle and node.size // CHUNK_BYTES == index:
                    self.cut(node, node.size)

    def patch(self, number, offset, content):
        node = self.file(number)
        if node.chunks or offset + len(content) > INLINE_MAX_BYTES:
            raise TreeRefusedError(Code.LAYOUT_CHANGED)
        old = node.content.ljust(offset + len(content), b"\0")
        new = old[:offset] + content + old[offset + len(content) :]
        node.content = new.rstrip(b"\0")
        node.size = max(node.size, offset + len(content))
        node.data_versions += 1

    def commit(self, number, index, handle, version, size, base):
        node = self.file(number)
        size = max(size, node.size)
        if not node.chunks and base != node.data_versions:
            raise TreeRefusedError(Code.LAYOUT_CHANGED)
        if node.chunks and base and index == 0 and 0 not in node.chunks:
            raise TreeRefusedError(Code.LAYOUT_CHANGED)
        if index * CHUNK_BYTES >= size:
            raise TreeRefusedError(Code.LAYOUT_CHANGED)
        for other_number, other in self.nodes.items():
            for other_index, chunk in other.chunks.items():
                if chunk.handle == handle and (other_number, other_index) != (number, index):
                    raise TreeRefusedError(Code.INVALID)
        chunk = node.chunks.get(index)
        if chunk is None:
            if handle <= node.dropped.get(index, 0):
                raise TreeRefusedError(Code.LAYOUT_CHANGED)
            node.dropped.pop(index, None)
            node.chunks[index] = Chunk(handle, version)
            node.content = b""
        elif chunk.handle != handle or version <= chunk.tainted:
            raise TreeRefusedError(Code.LAYOUT_CHANGED)
        if size > node.size and node.size // CHUNK_BYTES != index:
            self.cut(node, node.size)
        node.size = size
        node.data_versions += 1

    def publish(self, number, source, size, content):
        node = self.file(number)
        given = self.file(source) if source else None
        if given is not None and (given.links or given is node):
            raise TreeRefusedError(Code.INVALID)
        if len(content) > (0 if given else min(size, INLINE_MAX_BYTES)):
            raise TreeRefusedError(Code.INVALID)
        dropped = [node.chunks[index].handle for index in sorted(node.chunks)]
        for index, chunk in node.chunks.items():
            node.dropped[index] = max(chunk.handle, node.dropped.get(index, 0))
        node.chunks, node.content, node.size = {}, content.rstrip(b"\0"), size
        node.data_versions += 1
        if given is not None:
            node.chunks, node.content, node.size = given.chunks, given.content, given.size
            given.chunks, given.content, given.size = {}, b"", 0
            given.data_versions += 1
            versions = node.data_versions
            self.resize(number, size)
            node.data_versions = versions
        return dropped

    def overwritten(self, number):
        node = self.file(number)
        if not node.chunks:
            raise TreeRefusedError(Code.LAYOUT_CHANGED)
        node.data_versions += 1
