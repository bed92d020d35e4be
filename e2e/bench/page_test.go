//go:build linux

package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// completeReport has a result for each published selector.
func completeReport() report {
	r := report{conditions: conditions{Version: "v1", Kernel: "6.18", Without: udpDecap}}
	for _, s := range published() {
		r.Results = append(r.Results, result{Step: s.step, Name: strings.ReplaceAll(s.name, "*", "x"), Median: 1})
	}
	return r
}

const oldPage = "before\n" + pageBegin + "old\n" + pageEnd + "after\n"

// writePages creates a benchmark page and a sizing.md with the given text.
func writePages(t *testing.T, sizingText string) (page, sizing string) {
	dir := t.TempDir()
	page, sizing = filepath.Join(dir, "dev", "benchmarks.md"), filepath.Join(dir, "sizing.md")
	for _, err := range []error{
		os.Mkdir(filepath.Dir(page), 0o700),
		os.WriteFile(page, []byte(oldPage), 0o600),
		os.WriteFile(sizing, []byte(sizingText), 0o600),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	return page, sizing
}

func checkFile(t *testing.T, file, want string) {
	t.Helper()
	if got, err := os.ReadFile(file); string(got) != want {
		t.Errorf("%s: %v, got\n%swant\n%s", file, err, got, want)
	}
}

func TestWritePreservesSurroundingText(t *testing.T) {
	page, sizing := writePages(t, oldPage)
	r := completeReport()
	for range 2 {
		if err := r.write(page); err != nil {
			t.Fatal(err)
		}
	}
	checkFile(t, page, "before\n"+pageBegin+r.markdown()+pageEnd+"after\n")
	checkFile(t, sizing, "before\n"+pageBegin+r.summary()+pageEnd+"after\n")
}

func TestWriteChangesBothPagesOrNeither(t *testing.T) {
	page, _ := writePages(t, "no markers\n")
	if err := completeReport().write(page); err == nil {
		t.Error("a page without the markers was accepted")
	}
	checkFile(t, page, oldPage)

	page, sizing := writePages(t, oldPage)
	r := completeReport()
	r.Results[0].Name = "renamed"
	if err := r.write(page); err == nil || !strings.Contains(err.Error(), published()[0].name) {
		t.Errorf("the error does not name the missing result: %v", err)
	}
	checkFile(t, page, oldPage)
	checkFile(t, sizing, oldPage)
}

// Writing the pages changes the next build's version, which must not discard the saved results.
func TestPagesAreRewrittenFromSavedResults(t *testing.T) {
	page, _ := writePages(t, oldPage)
	file := filepath.Join(t.TempDir(), "bench.json")
	saved, err := completeReport().save(file)
	if err != nil {
		t.Fatal(err)
	}
	r, err := report{conditions: conditions{Version: "v1-dirty"}}.save(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.write(page); err != nil {
		t.Fatal(err)
	}
	checkFile(t, page, "before\n"+pageBegin+saved.markdown()+pageEnd+"after\n")

	if _, err := (report{conditions{Version: "v2"}, []result{{Step: "disk"}}}).save(file); err != nil {
		t.Fatal(err)
	}
	if old, err := load(file + ".old"); err != nil || len(old.Results) != len(saved.Results) {
		t.Errorf("another version's run left %d of %d results: %v", len(old.Results), len(saved.Results), err)
	}
}

func TestRows(t *testing.T) {
	r := report{Results: []result{
		{Step: "join", Name: "join", Unit: "ms", N: 3, Median: 1, P99: 2, Targets: []target{atMost(median, 0)}},
		{Step: "swarm", Name: "join", Unit: "ms", N: 1, Median: 3},
		{Step: "traffic", Name: "TCP, relative to VXLAN", Unit: "ratio", N: 9, Median: 2, Baseline: 4, Interval: []float64{1, 3}},
		{Step: "traffic", Name: "TCP", Unit: "Gbit/s", N: 9, Median: 8},
		{Step: "swarm", Name: "TCP, relative to VXLAN", Unit: "ratio", Median: 4},
		{Step: "ufw", Name: "TCP, relative to VXLAN", Unit: "ratio", Median: 0.976},
	}}
	join := selector{"join", "join"}.beside(baseline{"Swarm", selector{"swarm", "join"}})
	ours := ratioOf("traffic", "TCP")
	for _, tc := range []struct{ name, got, want string }{
		{
			"a baseline is beside its result, and targets are left out",
			r.resultRow(r.Results[0], join.baselines), "| `join` | join, ms | 1.00 | 2.00 | Swarm: 3.00 (n = 1) | 3 |\n",
		},
		{
			"a rate and its ratio share a row",
			r.ratioRow(r.Results[2], nil), "| `traffic` | TCP, Gbit/s | 8.00 | VXLAN: 4.00 | 2.00 | 1.00 to 3.00 | 9 |\n",
		},
		{"a shorter time is faster", r.taskRow(task{"Join", join.rivals()}), "| Join | Swarm (3.00) |  |  |\n"},
		{
			"the ratio picks the column",
			r.taskRow(task{"TCP", []rival{
				{"Swarm", ours, ratioOf("swarm", "TCP")}, {label: "ufw", ours: ratioOf("ufw", "TCP")}, {label: "VXLAN", ours: ours},
			}}),
			"| TCP | VXLAN (2.00) | ufw (0.98) | Swarm (0.50) |\n",
		},
	} {
		if tc.got != tc.want {
			t.Errorf("%s: got\n%swant\n%s", tc.name, tc.got, tc.want)
		}
	}
}

func TestPublishedStepsExist(t *testing.T) {
	exists := map[string]bool{}
	for _, s := range stages() {
		for _, step := range s.steps {
			exists[step.name] = true
		}
	}
	for _, s := range published() {
		if !exists[s.step] {
			t.Errorf("%q selects a result of the unknown step %s", s.name, s.step)
		}
	}
}

func TestSummaryUsesPublishedResults(t *testing.T) {
	shown := append(published(), selector{})
	for _, task := range tasks {
		for _, v := range task.rivals {
			if !slices.Contains(shown, v.ours) || !slices.Contains(shown, v.theirs) {
				t.Errorf("%s: the page lacks a result of %+v", task.title, v)
			}
		}
	}
}

func TestDocsHaveMarkers(t *testing.T) {
	for _, file := range []string{"../../docs/dev/benchmarks.md", "../../docs/sizing.md"} {
		if _, err := withFigures(file, ""); err != nil {
			t.Error(err)
		}
	}
}
