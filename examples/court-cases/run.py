"""Plays the scenario: python3 examples/court-cases/run.py"""

import sqlite3
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
from story import FOLDER, WORK, Program, begin, check, expect, new_id, say, wait_handled

begin()
first, second = new_id("CASE"), new_id("CASE")


def file_case(case, juvenile):
    Program("court_filing.py", case, juvenile).finish()


def evaluation_prints(line):
    return expect("the evaluation", lambda: evaluation.lines(line)[:1], [line])


evaluation = Program("quipu-worker", FOLDER / "youth_eval.py")
file_case(first, "JUV-9")
say("A clerk files a case, and the evaluation service scores it.", *evaluation_prints(f"{first}: risk 47"))

file_case(first, "JUV-9")
say("The same event is published again.", *evaluation_prints(f"{first}: already evaluated"))

wait_handled("court.case.filed", "court-cases.youth_eval")
evaluation.kill()
file_case(second, "JUV-4")
say("The service is killed, and another case is filed while it is down.")

evaluation = Program("quipu-worker", FOLDER / "youth_eval.py")
say("The service starts again, and catches up.", *evaluation_prints(f"{second}: risk 42"))

wait_handled("court.case.filed", "court-cases.youth_eval")
query = "SELECT case_id, risk FROM risks WHERE case_id IN (?, ?) ORDER BY rowid"
rows = sqlite3.connect(WORK / "evaluations.db").execute(query, (first, second)).fetchall()
check("the evaluations", rows, [(first, 47), (second, 42)])
say("OK: each case has exactly one evaluation.")
