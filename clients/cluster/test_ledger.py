"""The checker on made-up histories. Each is judged twice: as it happens, and from its file."""

import contextlib
import io
import unittest
from collections.abc import Iterator

from history import History, Message
from judge import Failed, violations
from ledger import Commits, Ledger, Offsets, Unique


class Checker(unittest.TestCase):
    def setUp(self) -> None:
        self.file, self.found = io.StringIO(), list[str]()
        self.history = History(self.file)
        self.jobs, self.commits = Ledger(self.history, "jobs", "jobs"), Commits(self.history, "commits", "a", "b")

    def tearDown(self) -> None:
        self.file.write('[0, "a line that was cut')
        self.file.seek(0)
        self.assertEqual([each.split(": ", 1)[1] for each in violations(self.file)], self.found)

    @contextlib.contextmanager
    def violation(self, words: str) -> Iterator[None]:
        with self.assertRaisesRegex(Failed, words) as raised:
            yield
        self.found.append(str(raised.exception))

    def job(self) -> Message:
        self.jobs.confirm(job := self.jobs.send("p"))
        return job

    def commit(self, job: Message) -> Message:
        self.commits.commit(transaction := self.commits.begin("w"), "jobs", job)
        return transaction

    def settle(self, ledger: Ledger) -> None:
        ledger.demand()
        ledger.settle()

    def test_confirmed_message_must_arrive_unless_it_is_excused(self) -> None:
        self.jobs.send("unconfirmed")
        self.jobs.receive("jobs", self.job(), False)
        self.jobs.excuse("jobs", self.job())
        self.jobs.demand()
        self.job()
        self.jobs.settle()
        with self.violation("^1 confirmed messages are lost or stuck: p.3 in jobs"):
            self.settle(self.jobs)

    def test_backup_needs_only_what_was_confirmed_before_it(self) -> None:
        self.job()
        self.jobs.trust_confirms(False)
        self.job()
        with self.violation("^1 .* p.1 "):
            self.settle(self.jobs)

    def test_message_must_have_been_sent(self) -> None:
        with self.violation("nobody sent"):
            self.jobs.receive("jobs", Message("p", 1), True)

    def test_copy_must_be_marked(self) -> None:
        self.jobs.receive("jobs", job := self.job(), redelivered=False)
        self.jobs.receive("jobs", job, redelivered=True)
        with self.violation("second copy"):
            self.jobs.receive("jobs", job, redelivered=False)

    def test_only_redelivered_and_unconfirmed_messages_may_be_late(self) -> None:
        unconfirmed, returned, overtaken = self.jobs.send("p"), self.job(), self.job()
        self.jobs.receive("jobs", self.job(), False)
        self.jobs.receive("jobs", unconfirmed, False)
        self.jobs.receive("jobs", returned, True)
        with self.violation("p.3 after number 4"):
            self.jobs.receive("jobs", overtaken, False)

    def test_one_connection_keeps_its_order_without_confirms(self) -> None:
        first, second = (self.jobs.send("p", is_one_connection=True) for _ in range(2))
        self.jobs.receive("jobs", second, False)
        with self.violation("after number 2"):
            self.jobs.receive("jobs", first, False)

    def test_offsets_have_no_gap_or_repetition_and_are_as_told(self) -> None:
        offsets = Offsets(self.history, "offsets")
        offsets.read(0, "x")
        for wrong in (0, 2):
            with self.violation("expected 1"):
                offsets.read(wrong, "y")
        for offset, body in [(0, "x"), (1, "y"), (0, "x")]:
            offsets.match(offset, body)
        with self.violation("place of y"):
            offsets.match(2, "y")

    def test_term_has_one_leader(self) -> None:
        leaders = Unique(self.history, "term")
        leaders.see(1, "a")
        leaders.see(1, "a")
        with self.violation("term 1"):
            leaders.see(1, "b")

    def test_confirmed_commit_needs_all_parts(self) -> None:
        self.commits.confirm(self.commit(self.job()))
        with self.violation("^2 parts"):
            self.settle(self.commits)

    def test_unanswered_commit_is_whole_or_absent(self) -> None:
        transaction = self.commit(self.job())
        self.settle(self.commits)
        self.commits.receive("a", transaction, False)
        with self.violation("^1 parts .* w.1 in b"):
            self.settle(self.commits)
        self.commits.receive("b", transaction, False)
        self.settle(self.commits)

    def test_job_has_exactly_one_result(self) -> None:
        first, second = map(self.commit, 2 * [self.job()])
        with self.violation("p.1 in jobs"):
            self.settle(self.jobs)
        self.commits.receive("a", second, False)
        self.settle(self.jobs)
        with self.violation("second commit of p.1"):
            self.commits.receive("b", first, True)

    def test_open_and_aborted_transactions_are_invisible(self) -> None:
        aborted, still_open = self.commits.begin("w"), self.commits.begin("w")
        self.commits.abort(aborted)
        self.settle(self.commits)
        for transaction in (aborted, still_open):
            with self.violation("aborted or open"):
                self.commits.receive("a", transaction, True)


if __name__ == "__main__":
    unittest.main()
