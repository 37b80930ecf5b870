package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"quartet/etcdclients/harness"
)

// clockTick is the unit of CPU times in /proc (USER_HZ).
const clockTick = 10 * time.Millisecond

// cpuUsage is the CPU time that the members and this process have used.
type cpuUsage struct{ servers, generator time.Duration }

func readCPUUsage(cluster *harness.Cluster) (usage cpuUsage, err error) {
	for _, member := range cluster.Members {
		used, err := cpuTime(member.Process().PID())
		if err != nil {
			return usage, err
		}
		usage.servers += used
	}
	usage.generator, err = cpuTime(os.Getpid())
	return usage, err
}

// cpuTime returns utime plus stime; see proc_pid_stat(5).
func cpuTime(pid int) (time.Duration, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	var user, system time.Duration
	_, err = fmt.Sscan(fields[11]+" "+fields[12], &user, &system)
	return (user + system) * clockTick, err
}

// largestMemory returns the maximum over all members of a field of /proc/PID/status, in MiB.
func largestMemory(cluster *harness.Cluster, field string) (float64, error) {
	var largest float64
	for _, member := range cluster.Members {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", member.Process().PID()))
		if err != nil {
			return 0, err
		}
		_, rest, found := strings.Cut(string(status), field+":")
		if !found {
			return 0, fmt.Errorf("the process status of %s has no %s", member.Name, field)
		}
		kib, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
		if err != nil {
			return 0, err
		}
		largest = max(largest, kib/1024)
	}
	return largest, nil
}
