//go:build linux

package main

import (
	"fmt"
	"math"
	"slices"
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
	want       target
}

// target bounds a row's ratio, or its value in the large cluster. Zero means no bound.
type target struct{ maxRatio, maxLarge float64 }

func (c *comparison) add(step, name string, column int, value float64, want target) {
	i := slices.IndexFunc(c.rows, func(r row) bool { return r.name == name })
	if i < 0 {
		i = len(c.rows)
		c.rows = append(c.rows, row{step: step, name: name, values: [2]float64{math.NaN(), math.NaN()}})
	}
	c.rows[i].values[column], c.rows[i].want = value, want
}

func (c *comparison) fill(t *table) {
	t.start(fmt.Sprintf("| Step | Measurement | %s | %s | Ratio |\n|---|---|--:|--:|--:|", c.sizes[0], c.sizes[1]))
	for _, r := range c.rows {
		small, large := r.values[0], r.values[1]
		t.addRow("`"+r.step+"`", r.name, formatValue(small), formatValue(large), formatValue(large/small))
	}
}

// missed describes the targets that were measured and missed.
func (c *comparison) missed() (lines []string) {
	for _, r := range c.rows {
		small, large := r.values[0], r.values[1]
		if r.want.maxRatio > 0 && large/small > r.want.maxRatio {
			lines = append(lines, fmt.Sprintf("%s: the ratio is %s, above %g", r.name, formatValue(large/small), r.want.maxRatio))
		}
		if r.want.maxLarge > 0 && large > r.want.maxLarge {
			lines = append(lines, fmt.Sprintf("%s: %s, above %g", r.name, formatValue(large), r.want.maxLarge))
		}
	}
	return lines
}
