//go:build linux

package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

// The generated part of the page is between these markers.
const (
	pageBegin = "<!-- figures: written by heddle-bench -->\n"
	pageEnd   = "<!-- end of figures -->\n"
)

// write replaces the generated part of a page with the report.
func (r report) write(page string) error {
	b, err := os.ReadFile(page)
	if err != nil {
		return err
	}
	before, rest, hasBegin := strings.Cut(string(b), pageBegin)
	old, after, hasEnd := strings.Cut(rest, pageEnd)
	if !hasBegin || !hasEnd {
		return fmt.Errorf("%s lacks the markers %q and %q", page,
			strings.TrimSpace(pageBegin), strings.TrimSpace(pageEnd))
	}

	return os.WriteFile(page, []byte(before+pageBegin+r.markdown(old)+pageEnd+after), 0o644)
}

// missingSteps returns the steps without which the page cannot be written: a result and its
// baseline must come from the same version and machine.
func (r report) missingSteps() []string {
	var steps []string
	for _, b := range baselines {
		if b.step != b.baseStep {
			steps = append(steps, b.step, b.baseStep)
		}
	}
	slices.Sort(steps)
	return slices.DeleteFunc(slices.Compact(steps), r.hasStep)
}

func (r report) hasStep(step string) bool {
	return slices.ContainsFunc(r.Results, func(f result) bool { return f.Step == step })
}

func (r report) find(step, name string) (result, bool) {
	i := slices.IndexFunc(r.Results, func(f result) bool { return f.Step == step && f.Name == name })
	if i < 0 {
		return result{}, false
	}
	return r.Results[i], true
}

// markdown formats the report as one table for each section. Steps without results keep their rows
// from old, the previous text.
func (r report) markdown(old string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Measured at %s on Linux %s, %d cores (%s).\n", r.Version, r.Kernel, r.Cores, r.CPU)

	for _, s := range sections {
		header, row := resultHeader, r.resultRow
		if s.ratios {
			header, row = ratioHeader, r.ratioRow
		}
		fmt.Fprintf(&b, "\n## %s\n\n%s", s.title, header)

		for _, step := range s.steps {
			if !r.hasStep(step) {
				b.WriteString(earlierRows(old, step))
			}
			for _, f := range r.Results {
				if f.Step == step {
					b.WriteString(row(f))
				}
			}
		}
	}
	return b.String()
}

const resultHeader = "| Step | Benchmark | Median | p99 | Baseline (median) | n |\n|---|---|--:|--:|---|--:|\n"

// resultRow returns the row of f, or "" if other rows show what it measures.
func (r report) resultRow(f result) string {
	isBaseline := slices.ContainsFunc(baselines, func(b baseline) bool {
		return f.Step == b.baseStep && strings.HasPrefix(f.Name, b.baseName)
	})
	if isBaseline || f.Derived {
		return ""
	}

	name := f.Name + ", " + f.Unit
	if f.Note != "" {
		name += " (" + f.Note + ")"
	}
	tail := ""
	if f.N > 1 {
		tail = formatNumber(f.P99)
	}
	return fmt.Sprintf("| `%s` | %s | %s | %s | %s | %d |\n",
		f.Step, name, formatNumber(f.Median), tail, r.baselinesOf(f), f.N)
}

// baselinesOf lists the baselines of f, each with its number of samples if that differs.
func (r report) baselinesOf(f result) string {
	var all []string
	for _, b := range baselines {
		rest, matches := strings.CutPrefix(f.Name, b.name)
		base, measured := r.find(b.baseStep, b.baseName+rest)
		if f.Step != b.step || !matches || !measured {
			continue
		}

		text := b.label + ": " + formatNumber(base.Median)
		if base.N != f.N {
			text += fmt.Sprintf(" (n = %d)", base.N)
		}
		all = append(all, text)
	}
	return strings.Join(all, "; ")
}

const ratioHeader = "| Step | Benchmark | Median | Baseline | Ratio | 95% CI | n |\n|---|---|--:|---|--:|---|--:|\n"

// ratioRow returns the row of a result named "NAME, relative to BASELINE", which includes the result
// named NAME if there is one. For other results it returns "".
func (r report) ratioRow(f result) string {
	name, base, isRatio := strings.Cut(f.Name, ", relative to ")
	if !isRatio {
		return ""
	}

	var value, interval string
	if absolute, ok := r.find(f.Step, name); ok {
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

// earlierRows returns a step's rows in old, each marked with the version that it was measured at.
func earlierRows(old, step string) string {
	const mark = "(measured at "
	var version string
	_, _ = fmt.Sscanf(old, "Measured at %s", &version) // without this line there are no rows

	start := "| `" + step + "` | "
	var rows strings.Builder
	for line := range strings.Lines(old) {
		rest, ok := strings.CutPrefix(line, start)
		if !ok {
			continue
		}
		if !strings.HasPrefix(rest, mark) {
			rest = mark + version + ") " + rest
		}
		rows.WriteString(start + rest)
	}
	return rows.String()
}
