//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// report holds results and the conditions under which they were measured.
type report struct {
	conditions
	Results []result `json:"figures"`
}

type conditions struct {
	Version string `json:"version"` // git describe of the measured binary
	Cores   int    `json:"cores"`
	CPU     string `json:"cpu"`
	Kernel  string `json:"kernel"`
}

func newReport(ctx context.Context) (report, error) {
	r := report{conditions: conditions{Cores: runtime.NumCPU(), CPU: cpuModel()}}
	bin, err := cluster.Bin()
	if err != nil {
		return r, err
	}
	out, err := exec.CommandContext(ctx, filepath.Join(bin, "heddle"), "version", "--format",
		"{{.Version}}").Output()
	if err != nil {
		return r, fmt.Errorf("failed to get heddle's version: %w", err)
	}
	r.Version = strings.TrimSpace(string(out))
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return r, fmt.Errorf("failed to get the kernel release: %w", err)
	}
	r.Kernel = unix.ByteSliceToString(u.Release[:])
	return r, nil
}

// cpuModel returns the CPU model name, or the architecture if the kernel reports none.
func cpuModel() string {
	b, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(b)) {
		if name, value, _ := strings.Cut(line, ":"); strings.TrimSpace(name) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return runtime.GOARCH
}

// save merges the report with the results already in file, rewrites the file and returns the merged
// report.
func (r report) save(file string) (report, error) {
	b, err := os.ReadFile(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return r, err
	default:
		var old report
		if err := json.Unmarshal(b, &old); err != nil {
			return r, fmt.Errorf("failed to parse results in %s: %w; remove the file", file, err)
		}
		r = r.merge(old)
	}
	if b, err = json.MarshalIndent(r, "", "  "); err != nil {
		return r, err
	}
	return r, os.WriteFile(file, append(b, '\n'), 0o644)
}

// merge adds old's results for steps that r lacks, if the conditions are the same, and sorts the
// rows by step.
func (r report) merge(old report) report {
	if old.conditions != r.conditions {
		return r
	}
	kept := slices.DeleteFunc(old.Results, func(f result) bool {
		return slices.ContainsFunc(r.Results, func(g result) bool { return f.Step == g.Step })
	})
	r.Results = append(r.Results, kept...)
	order := map[string]int{}
	for _, s := range stages() {
		for _, step := range s.steps {
			order[step.name] = len(order)
		}
	}
	slices.SortStableFunc(r.Results, func(a, b result) int { return order[a.Step] - order[b.Step] })
	return r
}

// The generated part of the page is between these markers.
const (
	pageBegin = "<!-- figures: written by heddle-bench -->\n"
	pageEnd   = "<!-- end of figures -->\n"
)

// write replaces the generated part of a page with the report. Steps without results keep their
// rows.
func (r report) write(page string) error {
	b, err := os.ReadFile(page)
	if err != nil {
		return err
	}
	before, rest, ok := bytes.Cut(b, []byte(pageBegin))
	old, after, ok2 := bytes.Cut(rest, []byte(pageEnd))
	if !ok || !ok2 {
		return fmt.Errorf("%s lacks the markers %q and %q", page,
			strings.TrimSpace(pageBegin), strings.TrimSpace(pageEnd))
	}
	return os.WriteFile(page, slices.Concat(before, []byte(pageBegin), []byte(r.markdown()),
		[]byte(r.earlierRows(string(old))), []byte(pageEnd), after), 0o644)
}

// earlierRows returns the rows of the old table whose steps r lacks, each marked with the version
// that it was measured at.
func (r report) earlierRows(old string) string {
	const mark = "(measured at "
	var version string
	_, _ = fmt.Sscanf(old, "Measured at %s", &version) // without this line there are no rows
	var rows strings.Builder
	for line := range strings.Lines(old) {
		rest, isRow := strings.CutPrefix(line, "| `")
		name, rest, _ := strings.Cut(rest, "` | ")
		exists := slices.ContainsFunc(stages(), func(s stage) bool {
			return slices.ContainsFunc(s.steps, func(s step) bool { return s.name == name })
		})
		if !isRow || !exists || slices.ContainsFunc(r.Results, func(f result) bool { return f.Step == name }) {
			continue
		}
		if !strings.HasPrefix(rest, mark) {
			rest = mark + version + ") " + rest
		}
		rows.WriteString("| `" + name + "` | " + rest)
	}
	return rows.String()
}
