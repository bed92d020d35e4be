package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
)

// recordVariable names a file that collects the records of several runs, for one summary.
const recordVariable = "TEST_RECORD"

// record is what a summary needs to know about a run.
type record struct {
	Seconds map[string]float64 // by package and test, with its parallel subtests and without queuing
	Skips   map[string]int     // by reason
}

func newRecord() record { return record{map[string]float64{}, map[string]int{}} }

// summaries are the flags that print a summary of that file instead of running tests.
var summaries = map[string]func(record, io.Writer){"-skips": record.printSkips, "-costs": record.printCosts}

func (r record) printSkips(out io.Writer) {
	if len(r.Skips) == 0 {
		fmt.Fprintln(out, "No test was skipped.")
		return
	}
	fmt.Fprintln(out, "Skipped tests:")
	for _, reason := range largestFirst(r.Skips) {
		fmt.Fprintf(out, "%5d  %s\n", r.Skips[reason], reason)
	}
}

func (r record) printCosts(out io.Writer) {
	tests := largestFirst(r.Seconds)
	for _, test := range tests[:min(10, len(tests))] {
		fmt.Fprintf(out, "%4.0f s  %s\n", r.Seconds[test], strings.TrimPrefix(test, "github.com/heddle-net/heddle/"))
	}
}

func largestFirst[V cmp.Ordered](m map[string]V) []string {
	return slices.SortedFunc(maps.Keys(m), func(a, b string) int { return cmp.Or(cmp.Compare(m[b], m[a]), cmp.Compare(a, b)) })
}

// skipReason returns the last message in the output of a skipped test.
func skipReason(output []string) string {
	for _, line := range slices.Backward(output) {
		if messageStart.MatchString(line) {
			return strings.TrimSpace(messageStart.ReplaceAllString(line, ""))
		}
	}
	return "no reason given"
}

// appendTo uses a single write, because runs may end at the same time.
func (r record) appendTo(file string) error {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	return errors.Join(json.NewEncoder(f).Encode(r), f.Close())
}

// readRecords returns the sum of the records in a file.
func readRecords(file string) (record, error) {
	sum := newRecord()
	text, err := os.ReadFile(file)
	for line := range bytes.Lines(text) {
		var r record
		err = errors.Join(err, json.Unmarshal(line, &r))
		for test, seconds := range r.Seconds {
			sum.Seconds[test] += seconds
		}
		for reason, n := range r.Skips {
			sum.Skips[reason] += n
		}
	}
	return sum, err
}
