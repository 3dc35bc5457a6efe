"""Gives the reports of `tidefs semantics` and `tidefs stress` one layout and one look. Does no I/O.

An HTML report is a single self-contained page, with light and dark colours, for screens and for
paper. The modules only build text, and do no I/O.

`document.py` has the frame and the style sheet of a page. `tables.py` lays out tables, as text and
as HTML.
"""
