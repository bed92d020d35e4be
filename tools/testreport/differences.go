package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

// differs is the result of a test that failed as expected.
const differs = "differ"

// differences maps each test that is expected to fail to a text that it must print. The text keeps
// an entry from excusing a failure with another cause.
type differences map[string]string

func readDifferences(file string) (differences, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	expected, err := parseDifferences(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return expected, nil
}

func parseDifferences(text string) (differences, error) {
	expected := differences{}
	hasReason := false
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			hasReason = line != ""
			continue
		}

		test, prints, ok := strings.Cut(line, ": ")
		if !ok || !hasReason {
			return nil, fmt.Errorf("line %d: invalid entry %q; write a comment with the reason, and then TEST: TEXT", i+1, line)
		}
		expected[test] = prints
	}
	return expected, nil
}

// compareWithExpected returns the result of a finished test, given the expected differences.
func (r *report) compareWithExpected(e event, key string) string {
	prints, isListed := r.expected[e.Test]
	if isListed && e.Action == "pass" {
		r.output[key] = []string{fmt.Sprintf("--- FAIL: %s no longer differs; remove it from the expected differences\n", e.Test)}
		return "fail"
	}

	failsAsListed := isListed && strings.Contains(strings.Join(r.output[key], ""), prints)
	// A test fails with any of its subtests. Those that fail unexpectedly are counted by themselves.
	hasSubtestThatDiffers := slices.ContainsFunc(r.differing, func(test string) bool { return strings.HasPrefix(test, e.Test+"/") })
	if e.Action != "fail" || !failsAsListed && !hasSubtestThatDiffers {
		return e.Action
	}
	r.differing = append(r.differing, e.Test)
	return differs
}
