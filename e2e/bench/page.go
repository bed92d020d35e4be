//go:build linux

package main

import (
	"cmp"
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

	text := r.markdown(old)
	if r.isAmendment() {
		text = r.amend(old)
	}
	return os.WriteFile(page, []byte(before+pageBegin+text+pageEnd+after), 0o644)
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

// isAmendment reports whether the report has only steps that are compared with no other step.
func (r report) isAmendment() bool { return !slices.ContainsFunc(report{}.missingSteps(), r.hasStep) }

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
	caption := fmt.Sprintf("Measured at %s.\n", r.conditions)
	var version string
	_, _ = fmt.Sscanf(old, "Measured at %s", &version) // without this line there are no rows
	return caption + r.tables(old, version, "")
}

// amend is like markdown, but changes only the rows of the report's steps.
func (r report) amend(old string) string {
	caption, _, _ := strings.Cut(old, "\n")
	return caption + "\n" + r.tables(old, "", r.Version)
}

// tables marks the kept and the new rows with their versions, unless these are empty.
func (r report) tables(old, oldVersion, newVersion string) string {
	var b strings.Builder
	for _, s := range sections {
		header, row := resultHeader, r.resultRow
		if s.ratios {
			header, row = ratioHeader, r.ratioRow
		} else if s.paths {
			header, row = pathsHeader, r.pathsRow
		}
		fmt.Fprintf(&b, "\n## %s\n\n%s", s.title, header)

		for _, step := range s.steps {
			if !r.hasStep(step) {
				b.WriteString(markedRows(old, step, oldVersion))
			}
			for _, f := range r.Results {
				if f.Step == step {
					b.WriteString(markedRows(row(f), step, newVersion))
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

const pathsHeader = "| Step | Fault and network: median recovery (slowest), failed requests | Virtual IP | Name | Published port | n |\n|---|---|--:|--:|--:|--:|\n"

// pathsRow returns the row of a fault in a network if f is its first result, and else "".
func (r report) pathsRow(f result) string {
	fault, isFirst := strings.CutSuffix(f.Name, ", by "+failoverPaths[0]+recoverySuffix)
	if !isFirst {
		return ""
	}

	var cells []string
	for _, path := range failoverPaths {
		recovery, _ := r.find(f.Step, fault+", by "+path+recoverySuffix)
		failed, _ := r.find(f.Step, fault+", by "+path+failedSuffix)
		took := fmt.Sprintf("%s s (%s)", formatNumber(recovery.Median), formatNumber(recovery.Max))
		cells = append(cells, fmt.Sprintf("%s, %.0f failed", cmp.Or(recovery.Note, took), failed.Median))
	}
	return fmt.Sprintf("| `%s` | %s | %s | %d |\n", f.Step, fault, strings.Join(cells, " | "), f.N)
}

// markedRows returns a step's rows in text. Those without a version get this one, if it is not empty.
func markedRows(text, step, version string) string {
	const mark = "(measured at "
	start := "| `" + step + "` | "
	var rows strings.Builder
	for line := range strings.Lines(text) {
		rest, ok := strings.CutPrefix(line, start)
		if !ok {
			continue
		}
		if version != "" && !strings.HasPrefix(rest, mark) {
			rest = mark + version + ") " + rest
		}
		rows.WriteString(start + rest)
	}
	return rows.String()
}
