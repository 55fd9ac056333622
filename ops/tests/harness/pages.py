"""The generated parts of pages that are otherwise written by hand."""
from pathlib import Path


def replace_part(page: Path, script: str, text: str) -> None:
    """Replaces the part of a page between the two comments that name `script`."""
    begin = f"<!-- Written by {script}. -->\n"
    end = f"<!-- End of what {script} writes. -->\n"
    old = page.read_text()
    before, _, rest = old.partition(begin)
    _, mark, after = rest.partition(end)
    if not mark:
        raise SystemExit(f"{page} lacks the line {begin.strip()} or {end.strip()}")
    new = f"{before}{begin}\n{text}{end}{after}"
    if new != old:
        page.write_text(new)
