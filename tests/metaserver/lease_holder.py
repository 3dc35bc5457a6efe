"""A session that requests leases and handles recalls as the test directs."""

from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta
from tidefs.fs.messages.leases import Claim, Recall, Returned

from .live import Client


class LeaseHolder(Client):
    """Caches leased inodes until they are recalled. Answers recalls at once, later or never."""

    def __init__(self, server):
        super().__init__(server)
        self.recalled = []
        """The inodes of each Recall, in order of arrival."""
        self.believed = {}
        """The cached ``change`` of each leased inode."""
        self.holds_back = False
        self.held_back = []
        self.fails = False

    @classmethod
    async def begin(cls, server):
        made = cls(server)
        await made.open_session()
        return made

    async def open_session(self):
        self.peer = await self.server.connect(self.handle)
        opened = await self.peer.call(meta.OpenSession(self.nonce, "here", 1, leases=True))
        self.session = opened.session

    async def resume(self, open_inodes=(), reserved=(), claims=()):
        self.believed.clear()
        self.peer = await self.server.connect(self.handle)
        request = meta.ResumeSession(
            self.session, list(open_inodes), list(reserved), False, list(claims)
        )
        return await self.peer.call(request)

    def handle(self, incoming):
        assert isinstance(incoming.request, Recall), incoming.request
        self.recalled.append(incoming.request.inodes)
        if self.fails:
            raise TideError(Code.INTERNAL, "told to fail")
        if self.holds_back:
            self.held_back.append(incoming)
        else:
            self.answer(incoming)

    def answer(self, incoming):
        for inode in incoming.request.inodes:
            self.believed.pop(inode, None)
        incoming.reply(Returned(incoming.request.generation))

    def answer_all(self):
        """Answer the deferred recalls, and answer further recalls at once."""
        self.holds_back = False
        held_back, self.held_back = self.held_back, []
        for incoming in held_back:
            self.answer(incoming)

    async def leased(self, inode):
        """Get the attributes of an inode, and assert that they come with a lease."""
        node = await self.call(meta.GetAttributes(inode))
        assert node.leased
        return node.attributes

    async def claim(self, inode):
        return (await self.call(Claim(inode))).leased
