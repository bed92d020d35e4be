//go:build linux

package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// The generated part of a page is between these markers.
const (
	pageBegin = "<!-- figures: written by heddle-bench -->\n"
	pageEnd   = "<!-- end of figures -->\n"
)

// write replaces the generated parts of the benchmark page and of sizing.md in the directory above it.
// It needs every published result, so that no row is left from another run.
func (r report) write(page string) error {
	if err := r.checkComplete(); err != nil {
		return fmt.Errorf("cannot update %s:\n%w", page, err)
	}

	sizing := filepath.Join(filepath.Dir(page), "..", "sizing.md")
	newPage, errPage := withFigures(page, r.markdown())
	newSizing, errSizing := withFigures(sizing, r.summary())
	if err := errors.Join(errPage, errSizing); err != nil {
		return err
	}
	return errors.Join(os.WriteFile(page, newPage, 0o644), os.WriteFile(sizing, newSizing, 0o644))
}

// withFigures returns the content of a file with text between its markers.
func withFigures(file, text string) ([]byte, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	before, rest, hasBegin := strings.Cut(string(b), pageBegin)
	_, after, hasEnd := strings.Cut(rest, pageEnd)
	if !hasBegin || !hasEnd {
		return nil, fmt.Errorf("%s lacks the markers %q and %q", file,
			strings.TrimSpace(pageBegin), strings.TrimSpace(pageEnd))
	}
	return []byte(before + pageBegin + text + pageEnd + after), nil
}

// checkComplete returns an error for each published selector that matches no result.
func (r report) checkComplete() (missing error) {
	for _, s := range published() {
		if _, ok := r.find(s); !ok {
			missing = errors.Join(missing, fmt.Errorf("step %s has no result named %q", s.step, s.name))
		}
	}
	return missing
}

func (r report) find(s selector) (result, bool) {
	i := slices.IndexFunc(r.Results, func(f result) bool {
		matches, _ := path.Match(s.name, f.Name) // an invalid pattern is reported as a missing result
		return f.Step == s.step && matches
	})
	if i < 0 {
		return result{}, false
	}
	return r.Results[i], true
}

// tableFormat is a kind of table on the page.
type tableFormat struct {
	header string
	row    func(report, result, []baseline) string
}

var (
	resultTable = tableFormat{
		"| Step | Benchmark | Median | p99 | Baseline (median) | n |\n|---|---|--:|--:|---|--:|\n", report.resultRow,
	}
	ratioTable = tableFormat{
		"| Step | Benchmark | Median | Baseline | Ratio | 95% CI | n |\n|---|---|--:|---|--:|---|--:|\n", report.ratioRow,
	}
	pathsTable = tableFormat{
		"| Step | Fault and network: median recovery (slowest), failed requests | Virtual IP | Name | Published port | n |\n|---|---|--:|--:|--:|--:|\n",
		report.pathsRow,
	}
)

// markdown formats a complete report as one table for each section.
func (r report) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "Measured at %s.\n", r.conditions)
	for _, s := range sections {
		fmt.Fprintf(&b, "\n## %s\n\n%s", s.title, s.format.header)
		for _, row := range s.rows {
			f, _ := r.find(row.selector)
			b.WriteString(s.format.row(r, f, row.baselines))
		}
	}
	return b.String()
}

func (r report) resultRow(f result, baselines []baseline) string {
	name := f.Name + ", " + f.Unit
	if f.Note != "" {
		name += " (" + f.Note + ")"
	}
	tail := ""
	if f.N > 1 {
		tail = formatNumber(f.P99)
	}
	return fmt.Sprintf("| `%s` | %s | %s | %s | %s | %d |\n",
		f.Step, name, formatNumber(f.Median), tail, r.baselinesOf(f, baselines), f.N)
}

// baselinesOf lists the baselines of f, each with its number of samples if that differs.
func (r report) baselinesOf(f result, baselines []baseline) string {
	var all []string
	for _, b := range baselines {
		base, _ := r.find(b.selector)
		text := b.label + ": " + formatNumber(base.Median)
		if base.N != f.N {
			text += fmt.Sprintf(" (n = %d)", base.N)
		}
		all = append(all, text)
	}
	return strings.Join(all, "; ")
}

const relativeTo = ", relative to "

// ratioRow returns the row of a result named "NAME, relative to BASELINE", which includes the result
// named NAME if there is one.
func (r report) ratioRow(f result, _ []baseline) string {
	name, base, _ := strings.Cut(f.Name, relativeTo)
	var value, interval string
	if absolute, ok := r.find(selector{f.Step, name}); ok {
		name += ", " + absolute.Unit
		value = formatNumber(absolute.Median)
	}
	if f.Baseline != 0 {
		base += ": " + formatNumber(f.Baseline)
	}
	if len(f.Interval) == 2 {
		interval = formatNumber(f.Interval[0]) + " to " + formatNumber(f.Interval[1])
	}
	return fmt.Sprintf("| `%s` | %s | %s | %s | %s | %s | %d |\n",
		f.Step, name, value, base, formatNumber(f.Median), interval, f.N)
}

// firstPathSuffix ends the name of the first result of a fault in a network.
const firstPathSuffix = ", by " + byVirtualIP + recoverySuffix

// pathsRow returns the row of a fault in a network, given its first result.
func (r report) pathsRow(f result, _ []baseline) string {
	fault := strings.TrimSuffix(f.Name, firstPathSuffix)
	var cells []string
	for _, path := range failoverPaths {
		recovery, _ := r.find(selector{f.Step, fault + ", by " + path + recoverySuffix})
		failed, _ := r.find(selector{f.Step, fault + ", by " + path + failedSuffix})
		took := fmt.Sprintf("%s s (%s)", formatNumber(recovery.Median), formatNumber(recovery.Max))
		cells = append(cells, fmt.Sprintf("%s, %.0f failed", cmp.Or(recovery.Note, took), failed.Median))
	}
	return fmt.Sprintf("| `%s` | %s | %s | %d |\n", f.Step, fault, strings.Join(cells, " | "), f.N)
}
