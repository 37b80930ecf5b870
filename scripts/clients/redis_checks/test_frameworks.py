"""The Python frameworks that keep sessions, caches, locks and rate limits in Redis."""

import time
from concurrent.futures import ThreadPoolExecutor

import django.conf
import flask
import flask_caching
import flask_session
import limits

from .fixture import ClusterTest


class Frameworks(ClusterTest):
    def test_django_caches_and_sessions(self):
        backends = {"default": "django.core.cache.backends.redis.RedisCache", "other": "django_redis.cache.RedisCache"}
        url = self.cluster.url()
        django.conf.settings.configure(
            CACHES={
                name: {"BACKEND": it, "LOCATION": f"{url}/{1 + at}"} for at, (name, it) in enumerate(backends.items())
            },
            SECRET_KEY="key",
        )
        django.setup()
        from django.contrib.sessions.backends.cache import SessionStore
        from django.core.cache import caches

        self.client.set("kept", 1)
        for name in backends:
            cache = caches[name]
            cache.set_many({"a": [1], "n": 0, "short": 1}, 600)
            self.assertEqual((cache.add("a", 2), cache.touch("a", None), cache.touch("short", 1)), (False, True, True))
            with ThreadPoolExecutor(8) as pool:
                list(pool.map(lambda _, cache=cache: cache.incr("n"), range(150)))
            time.sleep(1)
            self.assertEqual(cache.get_many(["a", "n", "short"]), {"a": [1], "n": 150})
        with caches["other"].lock("lock", timeout=60):
            self.assertEqual((caches["other"].delete_pattern("a*"), caches["other"].keys("n*")), (1, ["n"]))
        caches["other"].clear()
        session = SessionStore()
        session["user"] = "alice"
        session.save()
        self.assertEqual(SessionStore(session.session_key)["user"], "alice")
        self.assertEqual(
            (caches["other"].get("n"), caches["default"].get("n"), self.client.get("kept")), (None, 150, b"1")
        )

    def test_flask_session_and_cache(self):
        app = flask.Flask(__name__)
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=self.connect())
        flask_session.Session(app)
        cache = flask_caching.Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": self.cluster.url()})

        @app.get("/")
        def count():
            flask.session["visits"] = flask.session.get("visits", 0) + 1
            cache.add("first", flask.session["visits"], 600)
            return f"{flask.session['visits']} {cache.get('first')}"

        browser = app.test_client()
        self.assertEqual([browser.get("/").text for _ in range(2)], ["1 1", "2 1"])
        cache.clear()
        self.assertEqual(browser.get("/").text, "3 3")

    def test_rate_limits(self):
        storage, limit = limits.storage.storage_from_string(self.cluster.url()), limits.parse("5/day")
        for name, strategy in limits.strategies.STRATEGIES.items():
            limiter = strategy(storage)
            self.assertEqual([limiter.hit(limit, name) for _ in range(7)], [True] * 5 + [False] * 2)
            self.assertEqual(limiter.get_window_stats(limit, name).remaining, 0)
            limiter.clear(limit, name)
            self.assertTrue(limiter.hit(limit, name))
        self.assertEqual((storage.reset() > 0, self.client.dbsize()), (True, 0))
