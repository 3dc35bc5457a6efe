"""The style sheet of the report. Pure."""

from ..pages.document import sheet

_RULES = """
tbody th small { display: block; font-weight: 400; max-width: 22rem }
.allowed b, .allowed .sign { color: var(--good) }
.forbidden b, .forbidden .sign { color: var(--bad) }
.modes { display: grid; gap: 1.2rem 2.5rem; margin-top: 1rem;
  grid-template-columns: repeat(auto-fit, minmax(min(100%, var(--least)), 1fr)) }
"""
TIMELINE = """\
svg { display: block; max-width: 100%; height: auto;
  font: 12px system-ui, "DejaVu Sans", sans-serif }
svg text { fill: var(--ink); stroke: var(--paper); stroke-width: 3px; paint-order: stroke }
svg .faint { fill: var(--faint); font-size: 10.5px }
svg .who { font-size: 13px; font-weight: 600 }
svg .count { fill: var(--faint); font-size: 10.5px }
svg .value { font-weight: 700 }
svg .value.old { fill: var(--old) }
svg .value.new { fill: var(--new) }
svg .race { stroke: var(--rule); stroke-dasharray: 1 4; stroke-linecap: round;
  stroke-width: 2 }
svg .life { stroke: var(--rule); stroke-width: 1 }
svg .away { stroke: var(--bad); stroke-dasharray: 1 7; stroke-linecap: round; stroke-width: 4 }
svg .step { fill: var(--ink) }
svg .measured { fill: var(--paper); stroke: var(--ink); stroke-width: 1.2 }
svg .asked { fill: var(--faint) }
svg .trip { stroke: var(--faint); stroke-width: 1 }
svg .back { stroke-dasharray: 3 3 }
svg .death { stroke: var(--bad); stroke-width: 2.5 }
"""
"""The rules for the drawings of svg.py, which the dashboard also shows."""

SHEET = sheet(_RULES + TIMELINE)
