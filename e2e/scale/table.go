//go:build linux

package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"
)

// table is a Markdown table of results, which is printed as it grows.
type table struct {
	name  string // in the page's markers
	lines []string
}

func (t *table) start(header string) {
	t.lines = []string{header}
	fmt.Printf("\n%s\n", header)
}

func (t *table) addRow(cells ...any) {
	line := "|"
	for _, c := range cells {
		line += fmt.Sprint(" ", c, " |")
	}
	t.lines = append(t.lines, line)
	fmt.Println(line)
}

// insertInto returns a page with a caption and the table between the table's markers.
func (t *table) insertInto(page, caption string) (string, error) {
	begin, end := "<!-- "+t.name+": written by heddle-scale -->\n", "<!-- end of "+t.name+" -->\n"
	before, rest, hasBegin := strings.Cut(page, begin)
	_, after, hasEnd := strings.Cut(rest, end)
	if !hasBegin || !hasEnd {
		return "", fmt.Errorf("the page lacks the markers %q and %q", strings.TrimSpace(begin), strings.TrimSpace(end))
	}
	return before + begin + caption + "\n\n" + strings.Join(t.lines, "\n") + "\n" + end + after, nil
}

// publish writes a table into the page of the flag -write, if there is one.
func (o options) publish(ctx context.Context, t *table) error {
	if o.page == "" {
		return nil
	}
	version, err := exec.CommandContext(ctx, o.heddle, "--version").Output()
	if err != nil {
		return fmt.Errorf("failed to get the version of %s: %w", o.heddle, err)
	}
	old, err := os.ReadFile(o.page)
	if err != nil {
		return err
	}

	name, _, _ := strings.Cut(strings.TrimSpace(string(version)), " (") // without the commit and the toolchain
	caption := fmt.Sprintf("Measured with %s on %d cores.", name, runtime.NumCPU())
	page, err := t.insertInto(string(old), caption)
	if err != nil {
		return fmt.Errorf("%s: %w", o.page, err)
	}
	return os.WriteFile(o.page, []byte(page), 0o644)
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

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func seconds(d time.Duration) string { return formatValue(d.Seconds()) + " s" }
