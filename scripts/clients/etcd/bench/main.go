// Command bench measures three coordinators and three etcd servers with the same clientv3
// workloads, and prints Markdown tables. scripts/bench-etcd builds and runs it.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"quartet/etcdclients/harness"
)

var (
	runs        = flag.Int("runs", 3, "runs per system; the tables show medians")
	only        = flag.String("only", "put,txn,get,list,failover", "workloads to run; list includes memory")
	alone       = flag.Bool("alone", false, "measure only the coordinator")
	duration    = flag.Duration("duration", 4*time.Second, "measured time per throughput workload, after a warm-up of 25%")
	connections = flag.Int("connections", 1, "clientv3 instances that the clients share; each connects to every member")
	leaderOnly  = flag.Bool("leader-only", false, "send the throughput workloads only to the leader")
	listKeys    = flag.Int("keys", 100_000, "keys of 2 KiB to list")
	kills       = flag.Int("kills", 5, "leader kills per run")
)

// A suite is a group of workloads that share a new cluster.
type suite struct {
	workloads []string
	measure   func(cluster *harness.Cluster, directory string, record recorder) error
}

var suites = []suite{
	{[]string{"put", "txn", "get"}, measureThroughput},
	{[]string{"list"}, measureListing},
	{[]string{"failover"}, measureFailover},
}

func isSelected(workload string) bool { return slices.Contains(strings.Split(*only, ","), workload) }

func main() {
	log.SetFlags(0)
	flag.Parse()
	validateFlags()
	// The load generator shares its cores with the servers, so it trades memory for CPU time.
	debug.SetGCPercent(1600)

	systems := []harness.System{harness.Coordinator, harness.Etcd}
	if *alone {
		systems = systems[:1]
	}
	var results report
	for _, suite := range suites {
		if !slices.ContainsFunc(suite.workloads, isSelected) {
			continue
		}
		for run := range *runs {
			for _, system := range systems {
				log.Printf("run %d of %d: %s", run+1, *runs, system)
				if err := runSuite(suite, system, results.recorder(system)); err != nil {
					results.print()
					log.Fatalf("error: %s: %v", system, err)
				}
			}
			// Neither system always runs first.
			slices.Reverse(systems)
		}
	}
	results.print()
}

func validateFlags() {
	if flag.NArg() > 0 {
		log.Fatalf("error: unexpected argument %q; see --help", flag.Arg(0))
	}
	if min(*runs, *connections, *listKeys, *kills) < 1 || *duration <= 0 {
		log.Fatal("error: --runs, --connections, --keys, --kills and --duration must be positive")
	}
	for workload := range strings.SplitSeq(*only, ",") {
		if !slices.ContainsFunc(suites, func(s suite) bool { return slices.Contains(s.workloads, workload) }) {
			log.Fatalf("error: unknown workload %q; use %s", workload, flag.Lookup("only").DefValue)
		}
	}
}

func runSuite(suite suite, system harness.System, record recorder) error {
	directory, err := os.MkdirTemp("", "cluster")
	if err != nil {
		return err
	}
	defer os.RemoveAll(directory)
	cluster := harness.NewCluster(harness.Options{
		System: system, Directory: directory, Size: 3, Flags: []string{"--log-level=error"},
	})
	defer cluster.Stop()
	if err := cluster.Start(); err != nil {
		return fmt.Errorf("cannot start the cluster: %w", err)
	}
	return suite.measure(cluster, directory, record)
}
