from .cluster import Cluster
from .fixture import ClusterTest

MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512")
# A client must escape the comma and the equals sign.
USER = "ops,team=a"


class ScramTest(ClusterTest):
    """A cluster with tokens. `token` is that of the administrator `USER`."""

    @classmethod
    def new_cluster(cls):
        cluster = Cluster(settings='auth.tokens_file = "tokens"')
        command = ("quartet", "token", "new", "--file", "tokens")
        cls.token = cluster.run(*command, USER, "--role", "admin").strip()
        cls.app_token = cluster.run(*command, "app", "--role", "write,consume", "--prefix", "app.").strip()
        return cluster

    def config(self, **settings):
        login = {"sasl_mechanism": MECHANISMS[0], "sasl_username": USER, "sasl_password": self.token}
        return super().config(**{"security_protocol": "SASL_PLAINTEXT"} | login | settings)

    def run_with_each_mechanism(self, *command):
        """Runs a client that takes its login from the environment."""
        for mechanism in MECHANISMS:
            login = (f"SCRAM_MECHANISM={mechanism}", f"SCRAM_USER={USER}", f"SCRAM_PASSWORD={self.token}")
            self.cluster.run("env", *login, *command)
