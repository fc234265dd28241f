"""Collects the results of checks."""

from suite_outcome import Outcome


class Report(Outcome):
    def check(self, what, problems):
        """Records one check, which passes if there are no problems."""
        with self.attempt(what):
            problems = list(problems)
            self.record(what, not problems)
            for problem in problems:
                self.note(problem)

    def note(self, line):
        print(f"        {line}", flush=True)
