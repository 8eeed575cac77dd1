"""Draws samples as SVG: one chart for each series, in which the compared quarters are shaded."""

from ageing.growth import SERIES, Sample

WIDTH, HEIGHT, MARGIN, COLUMNS = 400, 110, 50, 2
RATE = "confirmed messages a second"


def plot(samples: list[Sample]) -> str:
    charts = []
    for place, series in enumerate((*SERIES, RATE)):
        row, column = divmod(place, COLUMNS)
        left, top = MARGIN + column * (WIDTH + MARGIN), MARGIN // 2 + row * (HEIGHT + MARGIN)
        charts.append(f'<g transform="translate({left} {top})">{chart(samples, series)}</g>\n')
    size = f'width="{COLUMNS * (WIDTH + MARGIN) + MARGIN}" height="{top + HEIGHT + MARGIN // 2}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="11">'
    return f'{head}<rect {size} fill="white"/>\n{"".join(charts)}</svg>\n'


def chart(samples: list[Sample], series: str) -> str:
    """The axis ends at three times the median or below, so that faults do not flatten all other values."""
    points = [(sample["day"], sample[series]) for sample in samples if series in sample]
    values = sorted(value for _, value in points) or [0]
    top = min(values[-1] * 1.1, values[len(values) // 2] * 3) or 1
    dots = "".join(f"M{day / 365 * WIDTH:.0f} {HEIGHT * (1 - min(1, value / top)):.0f}h0" for day, value in points)
    shades = (f'<rect x="{WIDTH * at // 4}" width="{WIDTH // 4}" height="{HEIGHT}" fill="#eee"/>' for at in (1, 3))
    return (
        f'{"".join(shades)}<rect width="{WIDTH}" height="{HEIGHT}" fill="none" stroke="#999"/>'
        f'<path d="{dots}" stroke="#1663a8" stroke-width="2.5" stroke-linecap="round"/><text y="-6">{series}</text>'
        f'<g text-anchor="end"><text x="-4" y="9">{top:.0f}</text><text x="-4" y="{HEIGHT}">0</text>'
        f'<text x="{WIDTH}" y="{HEIGHT + 13}">day 365</text></g>'
    )
