"""The dimensions of a run. Everything that is meant to fill up does so in the first quarter."""

import dataclasses
import pathlib

from ageing.wires import FRAME_BYTES

ROUND_SECONDS = 5
YEAR_SECONDS = 365 * 86_400
# In a shorter run, processes are still warming up when they are compared.
STEADY_MINUTES = 60
FULL_RATE = 10_000
# The clock takes a step only when all confirmed messages are read. So no unread one gets as old as this many steps.
RETENTION_ROUNDS = 8


@dataclasses.dataclass(frozen=True)
class Plan:
    minutes: int
    # Messages a second, of all protocols together.
    rate: int

    @property
    def rounds(self) -> int:
        return self.minutes * 60 // ROUND_SECONDS

    @property
    def step_seconds(self) -> int:
        """How far the clock is advanced in each round."""
        return -(-YEAR_SECONDS // self.rounds)

    @property
    def retention_ms(self) -> int:
        return RETENTION_ROUNDS * self.step_seconds * 1000

    @property
    def is_steady(self) -> bool:
        return self.minutes >= STEADY_MINUTES

    @property
    def scale(self) -> float:
        """Of the visits and partitions, which a debug build could not serve in full either."""
        return max(0.1, self.rate / FULL_RATE)

    def pile(self, per_second: float) -> int:
        """A limit that visits at this full pace reach early in the first quarter."""
        return max(2, int(per_second * self.scale * min(90, self.minutes * 5)))

    def settings(self, stores: pathlib.Path) -> dict[str, str]:
        """The stores are directories, because S3 refuses requests that are signed with a wrong clock."""
        settings = {
            "MEMORY__WATERMARK": "64MiB",
            "LIMITS__STRICT": "true",
            "MEMORY__BUDGET": "48MiB",
            "MEMORY__STREAM_CACHE": "4MiB",
            "METRICS__LISTENERS": "0.0.0.0:15692",
            "AMQP__FRAME_MAX": FRAME_BYTES,
            "KAFKA__AUTO_CREATE_TOPICS": "false",
            "MQTT__MAX_SESSION_EXPIRY": "1000d",
            "MQTT__MAX_RETAINED_MESSAGES": 100 + self.pile(20),
            "MQTT__PREFETCH": 1000,
            "TIERING__TO": stores / "tiered",
            "TIERING__DELETE_AFTER": "8s",
            "BACKUP__TO": stores / "backups",
            "BACKUP__EVERY": f"{min(18, self.rounds // 4) * self.step_seconds}s",
            "BACKUP__KEEP": 2,
        }
        return {f"POSTHOUSE__{name}": str(value) for name, value in settings.items()}
