"""Ages a cluster of three, or one broker, by a year. One tenant works in all protocols while another never cleans up,
and faults go on. Fails if a confirmed message is lost, if the first tenant is refused, or if a resource keeps growing.

The broker's binary is in POSTHOUSE. Without options this is the short form for a debug build.
"""

import argparse
import json
import pathlib
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "lib"))
sys.path.append(str(pathlib.Path(__file__).resolve().parent.parent / "stream"))
import hosts
from ageing import gauges
from ageing.growth import DESCRIPTORS, DISK, MEMORY, P99, Sample, comparisons
from ageing.plan import FULL_RATE, STEADY_MINUTES, Plan
from ageing.plot import RATE, plot
from ageing.rounds import Year
from checks import Failed, true
from cluster import running

ROUNDS_PER_REPORT, REPORTED = 6, ("day", RATE, MEMORY, DISK, DESCRIPTORS, P99)
# The last batches of a run are still on their way.
RATE_SHARE = 0.99


def main() -> None:
    options = parse_options()
    if options.judge:
        plan, *samples = (json.loads(line) for line in options.judge if line.endswith("\n"))
        sys.exit(not judge(Plan(**plan), samples))
    hosts.isolate()
    plan = Plan(options.minutes, options.rate)
    with tempfile.TemporaryDirectory(prefix="posthouse-stores-") as directory:
        stores = pathlib.Path(directory)
        with running(founders=1 if options.standalone else 3, settings=plan.settings(stores)) as cluster:
            year = Year(cluster, plan, stores)
            try:
                is_level = judge(plan, record(year, options.out or cluster.directory, options.fail_fast))
                year.finish()
            finally:
                year.population.ended.set()
                summarise(year)
            true(is_level and not year.population.violations, "the soak has failed")
    print("ok: the soak has passed")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=int, default=1, help=f"from {STEADY_MINUTES} on, all series are judged")
    parser.add_argument("--rate", type=int, default=500, help=f"messages a second; {FULL_RATE} for a release build")
    parser.add_argument("--standalone", action="store_true", help="age one broker instead of a cluster")
    parser.add_argument("--out", type=pathlib.Path, metavar="DIR", help="keep samples.jsonl and plot.svg there")
    parser.add_argument("--fail-fast", action="store_true", help="end with the round of the first violation")
    parser.add_argument("--judge", type=argparse.FileType(), metavar="SAMPLES", help="only judge these samples again")
    options = parser.parse_args()
    if options.minutes < 1 or not 500 <= options.rate <= 50_000:
        parser.error(f"expected at least 1 minute and a rate of 500 to 50000, got {options.minutes} and {options.rate}")
    return options


def record(year: Year, out: pathlib.Path, fails_fast: bool) -> list[Sample]:
    samples = []
    out.mkdir(parents=True, exist_ok=True)
    print(f"the history and the nodes' logs are in {year.cluster.directory}", flush=True)
    with open(out / "samples.jsonl", "w") as file:
        print(json.dumps(vars(year.plan)), file=file)
        for sample in year.samples():
            samples.append(sample)
            print(json.dumps({name: round(value, 2) for name, value in sample.items()}), file=file, flush=True)
            if len(samples) % ROUNDS_PER_REPORT == 0:
                (out / "plot.svg").write_text(plot(samples))
                values = "; ".join(f"{name}: {sample[name]:.0f}" for name in REPORTED)
                print(time.strftime("%H:%M:%S"), values, flush=True)
            true(not (fails_fast and year.population.violations), "the soak has ended at its first violation")
    return samples


def judge(plan: Plan, samples: list[Sample]) -> bool:
    """Prints the verdicts on growth and on the rate, and returns whether all are good."""
    try:
        lines = [str(comparison) for comparison in comparisons(samples, plan.is_steady)]
    except ValueError as lack:
        print(f"FAIL {lack}")
        return False
    confirmed, seconds = samples[-1]["confirmed"], samples[-1]["seconds"]
    verdict = "FAIL" if plan.is_steady and confirmed / seconds < plan.rate * RATE_SHARE else "ok"
    lines.append(f"{verdict} rate: {confirmed / seconds:.0f} of {plan.rate} messages a second, for {seconds:.0f} s")
    if len(samples) != plan.rounds:
        lines.append(f"FAIL expected the samples of {plan.rounds} rounds, got {len(samples)}")
    print("\n".join(lines), flush=True)
    return not any(line.startswith("FAIL") for line in lines)


def summarise(year: Year) -> None:
    for name, outcomes in year.population.outcomes.items():
        print(f"{name}: {', '.join(f'{count} {outcome}' for outcome, count in sorted(outcomes.items()))}")
    print(f"{year.bystander.confirmed()} messages were confirmed; the harness took {time.process_time():.0f} s of CPU")
    # The stores are deleted afterwards, so this is all that explains their growth.
    for folder in sorted(year.stores.glob("*/*")):
        found = sorted(gauges.files(folder))
        names = [name for name, _ in found] if folder.name in ("holds", "locks", "pending", "receipts") else []
        print(f"{folder.relative_to(year.stores)}: {len(found)} files, {sum(size for _, size in found)} bytes", *names)
    for violation, count in list(year.population.violations.items()):
        print(f"FAIL {violation} ({count} times)")
    sys.stdout.flush()


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(f"FAIL {failure}")
