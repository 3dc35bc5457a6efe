"""Decides the steps that move the members, machines and replica count towards the goal.

Does no I/O. Commands only record the goal, so an interrupted command or a failover leaves nothing
half done: any leader derives the next step from the goal and from what it observes.
`service/steering.py` observes, and performs the steps.

Begin with `planner.py`.
"""
