package main

import (
	"fmt"
	"log"
	"slices"
	"time"

	"quartet/etcdclients/harness"
)

// A target is a requirement on the medians of the coordinator and etcd.
type target struct {
	text  string
	isMet func(quartet, etcd float64) bool
	// isAbsolute marks a target that can be checked without etcd.
	isAbsolute bool
}

var belowEtcd = &target{text: "below etcd", isMet: func(quartet, etcd float64) bool { return quartet < etcd }}

// A metric is one row of a table. Rows without a target go into a second table.
type metric struct {
	workload, name string
	// format is a fmt verb and a unit.
	format string
	target *target
}

type recorder func(metric metric, value float64)

type row struct {
	metric
	samples map[harness.System][]float64
}

type report struct{ rows []row }

func (r *report) recorder(system harness.System) recorder {
	return func(metric metric, value float64) {
		log.Printf("  %s: %s: "+metric.format, metric.workload, metric.name, value)
		index := slices.IndexFunc(r.rows, func(row row) bool { return row.metric == metric })
		if index < 0 {
			index = len(r.rows)
			r.rows = append(r.rows, row{metric, map[harness.System][]float64{}})
		}
		r.rows[index].samples[system] = append(r.rows[index].samples[system], value)
	}
}

func (r *report) print() {
	fmt.Println("\n| Workload | Measure | Quartet | etcd | Ratio | Target | Result |")
	fmt.Println("| --- | --- | --- | --- | --- | --- | --- |")
	for _, row := range r.rows {
		if row.target != nil {
			fmt.Printf("%s %s | %s |\n", row.cells(), row.target.text, row.verdict())
		}
	}
	fmt.Println("\n| Workload | Measure | Quartet | etcd | Ratio |")
	fmt.Println("| --- | --- | --- | --- | --- |")
	for _, row := range r.rows {
		if row.target == nil {
			fmt.Println(row.cells())
		}
	}
}

func (r row) cells() string {
	cell := func(samples []float64) string {
		if len(samples) == 0 {
			return "-"
		}
		return fmt.Sprintf(r.format, median(samples))
	}
	quartet, etcd, ratio := r.samples[harness.Coordinator], r.samples[harness.Etcd], "-"
	if len(quartet) > 0 && len(etcd) > 0 {
		ratio = fmt.Sprintf("%.2f", median(quartet)/median(etcd))
	}
	return fmt.Sprintf("| %s | %s | %s | %s | %s |", r.workload, r.name, cell(quartet), cell(etcd), ratio)
}

func (r row) verdict() string {
	quartet, etcd := r.samples[harness.Coordinator], r.samples[harness.Etcd]
	switch {
	case len(quartet) == 0 || len(etcd) == 0 && !r.target.isAbsolute:
		return "-"
	case r.target.isMet(median(quartet), median(etcd)):
		return "met"
	default:
		return "missed"
	}
}

// median returns 0 for no samples.
func median(samples []float64) float64 {
	if len(samples) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(samples))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func milliseconds(duration time.Duration) float64 { return duration.Seconds() * 1e3 }
