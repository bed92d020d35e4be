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
	Tests    costs          // by package and test, with its parallel subtests and without queuing
	Packages costs          // by import path
	Skips    map[string]int // by reason
}

func newRecord() record { return record{costs{}, costs{}, map[string]int{}} }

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
	r.Tests.print(out, "test")
	r.Packages.print(out, "package")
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
		for test, c := range r.Tests {
			sum.Tests.add(test, c)
		}
		for pkg, c := range r.Packages {
			sum.Packages.add(pkg, c)
		}
		for reason, n := range r.Skips {
			sum.Skips[reason] += n
		}
	}
	return sum, err
}
