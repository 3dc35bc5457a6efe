"""Keeps the replicas of a chunk equal: passes each write along a chain, and copies whole chunks.

Within one chunk version the primary numbers the writes, and every replica accepts them in that
order without gaps. A replica that has missed a write refuses further ones until the next write
grant. A copy or a clone is staged in a separate file until it is complete, so a crash leaves all of
it or nothing.

Begin with `write_order.py` for the rules, and `write_chain.py` for the path of a write.
`copy_chunk.py` creates a replica from another one.
"""
