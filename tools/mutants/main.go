// Mutants injects bugs into heddle one at a time and runs the tests that should catch each. It
// fails if those tests pass, because the mutated line is then untested.
//
// A mutant is a source edit passed to the compiler with -overlay, so no file changes. The mutants
// are listed in mutants.go.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
)

// mutant is a deliberately injected bug.
type mutant struct {
	what  string   // description of the bug
	file  string   // relative to the repository root
	edits []string // pairs of old text, which must occur once, and new text
	tests string   // the package, and a regexp for the tests that must fail
}

// parallelism is the number of mutants tested at once. The tests mostly wait, so it can exceed the
// number of CPUs.
const parallelism = 4

func main() {
	filter := regexp.MustCompile(strings.Join(os.Args[1:], "|"))
	var all sync.WaitGroup
	var run, survived atomic.Int32
	slots := make(chan struct{}, parallelism)
	for _, m := range mutants {
		if !filter.MatchString(m.what) {
			continue
		}
		run.Add(1)
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			if killedBy, err := m.run(); err != nil {
				survived.Add(1)
				fmt.Printf("SURVIVED  %s: %v\n", m.what, err)
			} else {
				fmt.Printf("killed    %s: %s\n", m.what, killedBy)
			}
		})
	}
	all.Wait()
	fmt.Printf("%d mutants, %d survived\n", run.Load(), survived.Load())
	if run.Load() == 0 || survived.Load() > 0 {
		os.Exit(1)
	}
}

var (
	failed   = regexp.MustCompile(`(?m)^--- FAIL: (\w+)`)
	broken   = regexp.MustCompile(`\[(build|setup) failed\]`)
	panicked = regexp.MustCompile(`(?m)^(panic|fatal error): .*`)
)

// run runs the tests against the mutant and returns the name of the test that failed.
func (m mutant) run() (killedBy string, err error) {
	dir, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	overlay, err := m.overlay(dir)
	if err != nil {
		return "", err
	}
	pkg, tests, _ := strings.Cut(m.tests, " ")
	cmd := exec.Command("go", "test", "-overlay", overlay, "-vet=off", "-count=1",
		"-failfast", "-timeout", "5m", "-run", tests, pkg)
	cmd.Env = append(os.Environ(), "RAPID_NOFAILFILE=true") // or property tests leave their failures in testdata
	out, err := cmd.CombinedOutput()
	switch text := string(out); {
	case broken.MatchString(text):
		return "", fmt.Errorf("failed to build:\n%s", text)
	case err == nil:
		return "", fmt.Errorf("%s passes", m.tests)
	case failed.MatchString(text):
		return failed.FindStringSubmatch(text)[1], nil
	case strings.Contains(text, "panic: test timed out"): // a slow machine must not pass for a caught bug
		return "", fmt.Errorf("%s timed out without a verdict; make it fail within a deadline of its own", m.tests)
	case panicked.MatchString(text):
		return panicked.FindString(text), nil
	default:
		return "", fmt.Errorf("%w:\n%s", err, text)
	}
}

// overlay writes the mutated source and a file for `go build -overlay`, and returns the latter's
// path.
func (m mutant) overlay(dir string) (string, error) {
	path, err := filepath.Abs(m.file)
	if err != nil {
		return "", err
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	text := string(b)
	for i := 0; i < len(m.edits); i += 2 {
		if n := strings.Count(text, m.edits[i]); n != 1 {
			return "", fmt.Errorf("%s contains the snippet %d times, want once: %q", m.file, n, m.edits[i])
		}
		text = strings.Replace(text, m.edits[i], m.edits[i+1], 1)
	}
	mutated, list := filepath.Join(dir, filepath.Base(path)), filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(mutated, []byte(text), 0o600); err != nil {
		return "", err
	}
	b, err = json.Marshal(map[string]map[string]string{"Replace": {path: mutated}})
	if err != nil {
		return "", err
	}
	return list, os.WriteFile(list, b, 0o600)
}
