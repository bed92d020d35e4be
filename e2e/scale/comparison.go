//go:build linux

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// size is the size of a cluster with simulated peers. It is a flag.Value.
type size struct{ nodes, endpoints int }

func (s size) String() string { return fmt.Sprintf("%d nodes, %d endpoints", s.nodes, s.endpoints) }

// name is the size in file names.
func (s size) name() string { return fmt.Sprint(s.nodes, "x", s.endpoints) }

func (s *size) Set(text string) error {
	if text == "0" {
		*s = size{}
		return nil
	}
	if _, err := fmt.Sscanf(text, "%dx%d", &s.nodes, &s.endpoints); err != nil {
		return fmt.Errorf("use NODESxENDPOINTS, such as 24x300, or 0: %w", err)
	}
	return nil
}

// comparison holds the same measurements in a small and a large cluster.
type comparison struct {
	sizes [2]size
	rows  []row
}

type row struct {
	step, name string
	values     [2]float64 // NaN if not measured
}

func (c *comparison) add(step, name string, column int, value float64) {
	i := slices.IndexFunc(c.rows, func(r row) bool { return r.name == name })
	if i < 0 {
		i = len(c.rows)
		c.rows = append(c.rows, row{step: step, name: name, values: [2]float64{math.NaN(), math.NaN()}})
	}
	c.rows[i].values[column] = value
}

func (c *comparison) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "| Step | Measurement | %s | %s | Ratio |\n|---|---|--:|--:|--:|\n", c.sizes[0], c.sizes[1])
	for _, r := range c.rows {
		small, large := r.values[0], r.values[1]
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s | %s |\n",
			r.step, r.name, formatValue(small), formatValue(large), formatValue(large/small))
	}
	return b.String()
}

// formatValue rounds a value to the digits that mean something. It returns "" for an undefined one.
func formatValue(v float64) string {
	switch {
	case math.IsNaN(v) || math.IsInf(v, 0):
		return ""
	case v >= 10 || v == math.Trunc(v):
		return fmt.Sprintf("%.0f", v)
	case v >= 1:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}
