package differential

import (
	"fmt"
	"regexp"
	"strings"
)

// ErrorPrefix starts the result of a command that failed.
const ErrorPrefix = "error: "

// Matches reports whether a result fits a pattern, in which * stands for any text. A failed command
// fits only a pattern that expects a failure.
func Matches(pattern, result string) bool {
	if strings.HasPrefix(result, ErrorPrefix) != strings.HasPrefix(pattern, ErrorPrefix) {
		return false
	}
	return regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(pattern), `\*`, ".*") + "$").MatchString(result)
}

// Expected returns the pattern for the step's result, and the manual's row if that is a difference.
func (s Step) Expected(engine, layout string) (pattern, row string) {
	for _, d := range s.Differences {
		if layout != Oracle && d.Tags.Allow(engine, Engines) && d.Tags.Allow(layout, Layouts) {
			return d.Want, d.Row
		}
	}
	return s.Want, ""
}

// Judge returns an error unless got equals the oracle's result, or differs from it as listed.
func (s Step) Judge(engine, layout, oracle, got string) error {
	want, row := s.Expected(engine, layout)
	switch {
	case layout == Oracle && !Matches(want, got):
		return fmt.Errorf("the oracle shows %q, want %q", got, want)
	case row == "" && got != oracle:
		return fmt.Errorf("unlisted difference: got %q, but the oracle shows %q", got, oracle)
	case row != "" && got == oracle:
		return fmt.Errorf("the difference %q no longer occurs; remove it", row)
	case row != "" && !Matches(want, got):
		return fmt.Errorf("got %q, but the difference %q allows only %q", got, row, want)
	}
	return nil
}
