// Testreport runs `go test` once with its arguments and prints a summary: a line for each package,
// the output of failed tests, the reason for each skip, the tests and packages that used the most CPU
// time, and a digest of the failures. It fails if go test fails, if no test matched, or, with CI=true,
// if a test was skipped. ALLOWED_SKIPS exempts some reasons for a skip, one on each line.
//
// A first argument -tier=NAME runs only the tests of that tier, and -tier=A+B those of both.
//
// If TEST_RECORD names a file, several runs share one summary: afterwards, the argument -skips lists
// the reasons for their skips, and -costs their most expensive tests and packages.
//
// A test's CPU time is the sum of its attributes "cpu", with which e2e/lab reports its hosts' processes. A
// package's CPU time is that of its test binary and all descendants, without the compilation.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"
)

// event is a line of `go test -json`; see `go doc test2json`.
type event struct {
	Action     string
	Package    string
	ImportPath string // of build output
	Test       string
	Output     string
	Elapsed    float64 // seconds
	Key, Value string  // of an attribute
}

type report struct {
	out    io.Writer
	output map[string][]string      // by package and test, until its result is known
	counts map[string]int           // by result: pass, fail or skip
	queued map[string]time.Duration // by package and test: the wait for a slot of e2e/harness
	paused map[string]bool          // by package and test: it is parallel
	digest []string                 // abridged output of the failed tests
	record

	allowedSkips   string   // as in ALLOWED_SKIPS
	forbiddenSkips []string // the tests' names
}

func newReport(out io.Writer) *report {
	return &report{
		out: out, output: map[string][]string{}, counts: map[string]int{}, queued: map[string]time.Duration{},
		paused: map[string]bool{}, record: newRecord(),
	}
}

func main() {
	if len(os.Args) > 2 && os.Args[1] == measureFlag {
		os.Exit(measure(os.Args[2:]))
	}

	recordFile := os.Getenv(recordVariable)
	if summary, ok := summaries[strings.Join(os.Args[1:], " ")]; ok {
		all, err := readRecords(recordFile)
		if err != nil {
			fmt.Fprintf(os.Stderr, "failed to read the file in %s: %v\n", recordVariable, err)
			os.Exit(1)
		}
		summary(all, os.Stdout)
		return
	}

	r := newReport(os.Stdout)
	r.allowedSkips = os.Getenv("ALLOWED_SKIPS")
	err := r.run(os.Args[1:])
	if recordFile == "" {
		r.printCosts(r.out)
		r.printSkips(r.out)
	} else {
		err = errors.Join(err, r.appendTo(recordFile))
	}
	fmt.Print(strings.Join(r.digest, "")) // last, because CI systems may keep only the end of a log
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	fmt.Printf("%d passed, %d failed, %d skipped\n", r.counts["pass"], r.counts["fail"], r.counts["skip"])
	if why := r.verdict(os.Getenv("CI") == "true"); err != nil || why != "" {
		fmt.Fprintln(os.Stderr, "FAIL", why)
		os.Exit(1)
	}
}

// run runs go test and records its results.
func (r *report) run(args []string) error {
	const flag = "-tier="
	if len(args) > 0 && strings.HasPrefix(args[0], flag) {
		limited, err := limitToTier(args[1:], args[0][len(flag):])
		if err != nil {
			return err
		}
		args = limited
	}

	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.Command("go", append([]string{"test", "-json", "-exec='" + self + "' " + measureFlag}, args...)...)
	cmd.Stderr = os.Stderr
	pipe, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}

	return errors.Join(r.read(pipe), cmd.Wait())
}

func (r *report) verdict(ci bool) string {
	switch {
	case r.counts["fail"] > 0:
		return "tests failed"
	case r.counts["pass"]+r.counts["skip"] == 0:
		return "no test ran"
	case ci && len(r.forbiddenSkips) > 0:
		return "tests were skipped, which CI does not allow: " + strings.Join(r.forbiddenSkips, " ")
	}
	return ""
}

func (r *report) read(in io.Reader) error {
	lines := bufio.NewReader(in)
	for {
		line, err := lines.ReadBytes('\n')
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		var e event
		if json.Unmarshal(line, &e) != nil {
			fmt.Fprintf(r.out, "%s", line)
			continue
		}
		r.take(e)
	}
}

func (r *report) take(e event) {
	key := e.Package + " " + e.Test
	top, _, isSubtest := strings.Cut(e.Test, "/")
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "pause":
		r.paused[key] = true
	case "attr":
		switch d, _ := time.ParseDuration(e.Value); e.Key {
		case "queued":
			r.queued[key] = d
		case "cpu":
			r.Tests.add(e.Package+" "+top, cost{CPU: d.Seconds()})
		}
	case "output":
		if used, ok := parseMeasurement(e.Output); ok {
			r.Packages.add(e.Package, used)
		} else if e.Test != "" {
			r.output[key] = append(r.output[key], e.Output)
		} else if e.Output != "PASS\n" && !strings.Contains(e.Output, "[no test files]") {
			fmt.Fprint(r.out, e.Output)
		}
	case "pass", "fail", "skip":
		if e.Test == "" {
			if e.Action == "fail" {
				r.unfinished(e.Package)
			}
			return
		}
		// A test's time includes only its serial subtests.
		if !isSubtest || r.paused[key] {
			r.Tests.add(e.Package+" "+top, cost{Elapsed: e.Elapsed - r.queued[key].Seconds()})
		}
		if e.Action == "skip" {
			r.Skips[skipReason(r.output[key])]++
		}
		if e.Action == "skip" && !r.maySkip(key) {
			r.forbiddenSkips = append(r.forbiddenSkips, e.Test)
		}
		r.counts[e.Action]++
		if e.Action == "fail" {
			r.print(key)
			r.digest = append(r.digest, "failed: "+e.Test+"\n")
			r.digest = append(r.digest, abridge(r.output[key])...)
		}
		delete(r.output, key)
	}
}

// maySkip reports whether a skipped test has given an allowed reason.
func (r *report) maySkip(key string) bool {
	output := strings.Join(r.output[key], "")
	for line := range strings.Lines(r.allowedSkips) {
		if reason := strings.TrimSpace(line); reason != "" && strings.Contains(output, reason) {
			return true
		}
	}
	return false
}

// unfinished fails the tests of a package that ended without a result, as after a timeout.
func (r *report) unfinished(pkg string) {
	for _, key := range slices.Sorted(maps.Keys(r.output)) {
		if test, ok := strings.CutPrefix(key, pkg+" "); ok {
			fmt.Fprintf(r.out, "--- FAIL: %s (did not finish)\n", test)
			r.print(key)
			r.counts["fail"]++
			delete(r.output, key)
		}
	}
}

// messageStart matches the first line of a message from t.Log or t.Error.
var messageStart = regexp.MustCompile(`^ +\w+\.go:\d+: `)

// abridge returns the first lines of each message in a test's output. This keeps the assertions and
// drops most of the daemon logs that follow them. A test may log many steps before it fails, so the last
// messages of a long output keep one line each.
func abridge(output []string) (kept []string) {
	const linesPerMessage, firstLines, lastMessages, maxWidth = 4, 20, 20, 300
	remaining := 0
	for _, line := range output {
		if messageStart.MatchString(line) {
			remaining = linesPerMessage
		} else if !strings.HasPrefix(line, " ") {
			remaining = 0
		}
		if remaining > 0 {
			kept = append(kept, fmt.Sprintf("%.*s\n", maxWidth, strings.TrimSuffix(line, "\n")))
			remaining--
		}
	}
	if len(kept) <= firstLines+lastMessages {
		return kept
	}

	starts := slices.DeleteFunc(kept[firstLines:], func(line string) bool { return !messageStart.MatchString(line) })
	return slices.Concat(kept[:firstLines], []string{"    ...\n"}, starts[max(0, len(starts)-lastMessages):])
}

func (r *report) print(key string) {
	for _, line := range r.output[key] {
		if !strings.HasPrefix(line, "=== ") {
			fmt.Fprint(r.out, line)
		}
	}
}
