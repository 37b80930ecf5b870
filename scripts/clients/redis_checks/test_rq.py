"""RQ, whose workers wait with `BLMOVE`, store results in streams, and take commands over Pub/Sub."""

import subprocess
import sys
from contextlib import suppress
from datetime import timedelta

import redis
from qa.servers import wait_until
from rq import Queue, Retry, Worker
from rq.command import send_shutdown_command
from rq.job import Job, JobStatus
from rq.results import Result

from . import rq_jobs
from .fixture import ClusterTest

WORKERS = 10
JOBS_PER_PHASE = 1000
WAIT_SECONDS = 300


class Rq(ClusterTest):
    def spawn(self, *arguments):
        process = subprocess.Popen([sys.executable, "-m", *arguments])
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def test_worker_with_url_runs_retried_dependent_and_scheduled_jobs(self):
        queue = Queue(connection=self.connect())
        worker = self.spawn("rq.cli", "worker", "--quiet", "--with-scheduler", "--url", self.cluster.url())
        retried = queue.enqueue(rq_jobs.fail_twice, retry=Retry(max=2))
        dependent = queue.enqueue(rq_jobs.square, 3, depends_on=retried)
        failed = queue.enqueue(rq_jobs.square, None)
        scheduled = queue.enqueue_in(timedelta(seconds=1), rq_jobs.square, 4)
        self.assertEqual(dependent.latest_result(timeout=50).return_value, 9)
        self.assertEqual(scheduled.latest_result(timeout=50).return_value, 16)
        self.assertEqual(retried.return_value(), "third attempt")
        self.assertEqual(failed.latest_result(timeout=50).type, Result.Type.FAILED)
        self.assertEqual(queue.failed_job_registry.get_job_ids(), [failed.id])

        [listed] = Worker.all(queue=queue)
        send_shutdown_command(queue.connection, listed.name)
        self.assertEqual(worker.wait(WAIT_SECONDS), 0)

    def test_no_acknowledged_job_is_lost_while_primary_stalls(self):
        queue = Queue(connection=self.client)
        for _ in range(WORKERS):
            self.spawn(rq_jobs.__name__, self.cluster.token, *(str(port) for _, port in self.cluster.addresses))
        numbers = {}

        def enqueue_one():
            with suppress(redis.RedisError):
                number = len(numbers)
                numbers[queue.enqueue(rq_jobs.square, number, result_ttl=-1).id] = number
                return True
            return False

        def enqueue():
            for _ in range(JOBS_PER_PHASE):
                wait_until("a job is enqueued", enqueue_one, WAIT_SECONDS)

        def enqueue_and_drain():
            enqueue()
            wait_until("the workers empty the queue", lambda: queue.count == 0, WAIT_SECONDS)

        enqueue()
        self.pause_primary_until_replaced(enqueue_and_drain)

        # The stall interrupts at most one job per worker, which RQ keeps for its cleanup of abandoned jobs.
        finished = queue.finished_job_registry
        wait_until("the jobs finish", lambda: finished.count >= len(numbers) - WORKERS, WAIT_SECONDS)
        jobs = Job.fetch_many(list(numbers), self.client)
        self.assertNotIn(None, jobs)
        unfinished = [job for job in jobs if job.get_status(refresh=False) != JobStatus.FINISHED]
        self.assertLessEqual(len(unfinished), WORKERS)
        for job in set(jobs) - set(unfinished):
            self.assertEqual(job.return_value(), numbers[job.id] ** 2)
        print(f"{len(jobs)} acknowledged, {len(unfinished)} interrupted")
