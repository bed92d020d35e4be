//go:build linux

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestWritePreservesSurroundingText(t *testing.T) {
	page := filepath.Join(t.TempDir(), "page.md")
	r := report{conditions{Version: "v1"}, []result{{Step: "disk", Name: "a", Unit: "ms"}}}
	if err := os.WriteFile(page, []byte("before\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := r.write(page); err == nil {
		t.Error("a page without the markers was written")
	}

	if err := os.WriteFile(page, []byte("before\n"+pageBegin+"old\n"+pageEnd+"after\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := r.write(page); err != nil {
			t.Fatal(err)
		}
	}
	got, _ := os.ReadFile(page)
	if want := "before\n" + pageBegin + r.amend("old\n") + pageEnd + "after\n"; string(got) != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestRows(t *testing.T) {
	for _, tc := range []struct {
		name    string
		results []result
		old     string
		want    string
	}{
		{
			name: "a baseline is beside its result, and targets and derived results are left out",
			results: []result{
				{Step: "nat-paths", Name: "heddle behind NAT: reply", Unit: "ms", N: 3, Median: 1, P99: 2, Targets: []target{atMost(median, 0)}},
				{Step: "nat-paths", Name: "Nebula behind NAT: reply", Unit: "ms", N: 1, Median: 3},
				{Step: "nat-paths", Name: "their ratio", Derived: true},
			},
			want: "| `nat-paths` | heddle behind NAT: reply, ms | 1.00 | 2.00 | Nebula: 3.00 (n = 1) | 3 |\n",
		},
		{
			name: "a rate and its ratio share a row",
			results: []result{
				{Step: "traffic", Name: "TCP, relative to VXLAN", N: 9, Median: 2, Baseline: 4, Interval: []float64{1, 3}},
				{Step: "traffic", Name: "TCP", Unit: "Gbit/s", N: 9, Median: 8},
			},
			want: "| `traffic` | TCP, Gbit/s | 8.00 | VXLAN: 4.00 | 2.00 | 1.00 to 3.00 | 9 |\n",
		},
		{
			name:    "steps without results keep their rows",
			results: []result{{Step: "disk", Name: "new", Unit: "ms", N: 1}},
			old: "Measured at v1 on Linux.\n| `cni` | once |\n| `wireguard` | (measured at v0) older |\n" +
				"| `retired` | gone |\n| `disk` | replaced |\n",
			want: "| `cni` | (measured at v1) once |\n| `wireguard` | (measured at v0) older |\n| `disk` | new, ms | 0 |  |  | 1 |\n",
		},
	} {
		var got string
		for line := range strings.Lines(report{Results: tc.results}.markdown(tc.old)) {
			if strings.HasPrefix(line, "| `") {
				got += line
			}
		}
		if got != tc.want {
			t.Errorf("%s: got\n%swant\n%s", tc.name, got, tc.want)
		}
	}
}

func TestEveryStepIsInOneSection(t *testing.T) {
	var run []string
	shown := slices.Clone(unpublished)
	for _, s := range stages() {
		for _, step := range s.steps {
			run = append(run, step.name)
		}
	}
	for _, s := range sections {
		shown = append(shown, s.steps...)
	}

	slices.Sort(run)
	slices.Sort(shown)
	if !slices.Equal(run, shown) {
		t.Errorf("the steps are\n%v\nbut the sections have\n%v", run, shown)
	}
}

// Renaming a result would separate it from its baseline.
func TestPageShowsEveryBaseline(t *testing.T) {
	page, err := os.ReadFile("../../docs/dev/benchmarks.md")
	if err != nil {
		t.Fatal(err)
	}
	page = regexp.MustCompile(`\(measured at \S+\) `).ReplaceAll(page, nil) // see markedRows

	for _, b := range baselines {
		if !slices.ContainsFunc(strings.Split(string(page), "\n"), func(row string) bool {
			return strings.HasPrefix(row, "| `"+b.step+"` | "+b.name) && strings.Contains(row, b.label+": ")
		}) {
			t.Errorf("the page does not compare %q with %s", b.name, b.label)
		}
	}
}
