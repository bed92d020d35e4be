//go:build linux

package main

import (
	"fmt"
	"strconv"
	"strings"
)

// table formats the report for a terminal.
func (r report) table() string {
	var b strings.Builder
	fmt.Fprintf(&b, "heddle %s\n\n", r.conditions)
	line := func(name, n, low, mid, p99, high, wanted, verdict string) {
		fmt.Fprintf(&b, "%-62s %6s %9s %9s %9s %9s   %-26s %s\n", name, n, low, mid, p99,
			high, wanted, verdict)
	}
	line("", "n", "min", "median", "p99", "max", "target", "")
	for _, f := range r.Results {
		line(f.Name+", "+f.Unit, strconv.Itoa(f.N), formatNumber(f.Min), formatNumber(f.Median), formatNumber(f.P99),
			formatNumber(f.Max), f.formatTargets(), f.verdict())
		if f.Note != "" {
			fmt.Fprintf(&b, "    %s\n", f.Note)
		}
	}
	return b.String()
}

// formatNumber formats v with two decimals below 10, one below 100, and none otherwise.
func formatNumber(v float64) string {
	switch a := max(v, -v); {
	case a >= 100 || v == 0:
		return fmt.Sprintf("%.0f", v)
	case a >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}
