//go:build linux

package main

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestTablesHaveAPlaceInThePage(t *testing.T) {
	page, err := os.ReadFile("../../docs/dev/benchmarks.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{peersTable, daemonsTable, managersTable} {
		results := table{name: name, lines: []string{"| a |", "| b |"}}
		once, err := results.insertInto(string(page), "Caption.")
		if err != nil || !strings.Contains(once, "-->\nCaption.\n\n| a |\n| b |\n<!--") {
			t.Errorf("%s is not in the page: %v", name, err)
		}
		if twice, _ := results.insertInto(once, "Caption."); twice != once {
			t.Errorf("writing %s again changes the page", name)
		}
	}
	if _, err := (&table{name: "other"}).insertInto(string(page), ""); err == nil {
		t.Error("a table without markers was accepted")
	}
}

func TestMissedTargets(t *testing.T) {
	var c comparison
	for _, r := range []struct {
		name         string
		small, large float64
		want         target
	}{
		{"ratio met", 3, 6, target{maxRatio: 2}},
		{"ratio missed", 3, 7, target{maxRatio: 2}},
		{"limit met", 99, 12, target{maxLarge: 12}},
		{"limit missed", 1, 13, target{maxLarge: 12}},
		{"no target", 1, 1000, target{}},
	} {
		c.add("step", r.name, 0, r.small, r.want)
		c.add("step", r.name, 1, r.large, r.want)
	}
	c.add("step", "only small", 0, 99, target{maxRatio: 2, maxLarge: 12})

	want := []string{"ratio missed: the ratio is 2.3, above 2", "limit missed: 13, above 12"}
	if got := c.missed(); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
