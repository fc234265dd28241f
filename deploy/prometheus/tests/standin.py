"""Simulates the metrics that this release does not export, so that their queries are at least
evaluated against series of the right shape."""

import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

# {node} is the address under which Prometheus knows a node.
PLANNED = """\
# TYPE quipu_workflow_instances gauge
quipu_workflow_instances{{job="quipu",instance="{node}",workflow="admission",state="running"}} 4
# TYPE quipu_workflow_step_seconds histogram
quipu_workflow_step_seconds_bucket{{job="quipu",instance="{node}",workflow="admission",step="bed",le="0.1"}} {tick}
quipu_workflow_step_seconds_bucket{{job="quipu",instance="{node}",workflow="admission",step="bed",le="+Inf"}} {tick}
quipu_workflow_step_seconds_sum{{job="quipu",instance="{node}",workflow="admission",step="bed"}} {tick}
quipu_workflow_step_seconds_count{{job="quipu",instance="{node}",workflow="admission",step="bed"}} {tick}
# TYPE quipu_workflow_compensations_total counter
quipu_workflow_compensations_total{{job="quipu",instance="{node}",workflow="admission",result="ok"}} 2
quipu_workflow_compensations_total{{job="quipu",instance="{node}",workflow="admission",result="failed"}} 0
# TYPE quipu_timers_overdue gauge
quipu_timers_overdue{{job="quipu",instance="{node}",workflow="admission"}} 0
"""


class StandIn:
    """Serves the simulated metrics of `node` on `port`."""

    def __init__(self, port, node):
        self.node, self.begun = node, time.time()
        stand_in = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response(200)
                self.send_header("Content-Type", "text/plain; version=0.0.4")
                self.end_headers()
                self.wfile.write(stand_in.page().encode())

            def log_message(self, *_):
                pass

        server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def page(self):
        seconds = int(time.time() - self.begun)
        return PLANNED.format(node=self.node, tick=seconds)
