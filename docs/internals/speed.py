"""Draws speed.svg from the first table of performance.md. With --check, fails instead if the chart is outdated."""

import sys
from html import escape
from itertools import dropwhile, takewhile
from pathlib import Path

HERE = Path(__file__).parent
WIDTH, ROW_HEIGHT, TOP = 720, 24, 52
BARS_LEFT, ETCD_WIDTH = 330, 300


def read_table() -> list[list[str]]:
    lines = dropwhile(lambda line: not line.startswith("|"), (HERE / "performance.md").read_text().splitlines())
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in takewhile(bool, lines)]


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def draw(table: list[list[str]]) -> str:
    (_, _, etcd, _), _, *rows = table
    height, etcd_x = TOP + len(rows) * ROW_HEIGHT + 8, BARS_LEFT + ETCD_WIDTH
    width = max(WIDTH, round(BARS_LEFT + ETCD_WIDTH * max(float(row[3]) for row in rows)) + 50)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="13" fill="#222">',
        '<rect width="100%" height="100%" rx="6" fill="#fff"/>',
        text(12, 22, f"Balsa relative to {etcd}, under the load of a Kubernetes cluster (shorter is better)", 'font-weight="bold"'),
        text(etcd_x, TOP - 8, "etcd", 'text-anchor="middle"'),
        f'<path d="M{etcd_x} {TOP - 4}V{height - 8}" stroke="#888" stroke-dasharray="4"/>',
    ]
    for nth, (name, _, _, ratio) in enumerate(rows):
        y, length = TOP + nth * ROW_HEIGHT, float(ratio) * ETCD_WIDTH
        parts.append(text(BARS_LEFT - 10, y + 13, name, 'text-anchor="end"'))
        parts.append(f'<rect x="{BARS_LEFT}" y="{y}" width="{length:.0f}" height="17" fill="#b9823f"/>')
        parts.append(text(BARS_LEFT + length + 6, y + 13, ratio))
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    chart, path = draw(read_table()), HERE / "speed.svg"
    if "--check" not in sys.argv:
        path.write_text(chart)
    elif path.read_text() != chart:
        sys.exit(f"{path} is outdated; run `python3 {__file__}`")
