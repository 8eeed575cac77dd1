"""A fault that happens while something else is wrong with another node."""

import contextlib
from collections.abc import Callable, Sequence

from hosts import Host
from scene import Scene

CONDITIONS: dict[str, Callable[[Host], contextlib.AbstractContextManager[None]]] = {
    "sluggish disk": lambda host: host.altered(sync_delay_ms=50),
    "small disk": lambda host: host.drive.filled(128 << 20),
    "narrow link": lambda host: host.slow("20mbit"),
    "wrong clock": lambda host: host.altered(clock_ahead_s=-7200),
}


def combined_with(faults: Sequence[Callable[[Scene], str | None]]) -> Callable[[Scene], str]:
    def combined(scene: Scene) -> str:
        """The second fault gives clients no time to get over the first."""
        condition, node = scene.choose.choice([*CONDITIONS]), scene.choose.choice(scene.cluster.members)
        remarks, scene.ailing = [f"{condition} of {node.name}"], node
        with CONDITIONS[condition](node.host):
            for fault in scene.choose.choices(faults, k=2):
                scene.node = scene.choose.choice(scene.cluster.others(node))
                remarks.append(f"{fault.__name__} of {scene.node.name}")
                scene.cluster.note(", ".join(remarks))
                if remark := fault(scene):
                    remarks[-1] += f" ({remark})"
                scene.cluster.await_members()
        scene.cluster.await_check("check_defects")
        return ", ".join(remarks)

    return combined
