package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestMain stands in for the program, which go test calls back to run a test binary.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == measureFlag {
		main()
	}
	m.Run()
}

func TestVerdict(t *testing.T) {
	pass := `{"Action":"pass","Package":"p","Test":"A"}` + "\n"
	for _, c := range []struct {
		name, in string
		ci       bool
		want     string
	}{
		{"all pass", pass, true, ""},
		{"nothing ran", `{"Action":"pass","Package":"p"}` + "\n", false, "no test ran"},
		{"a failure", pass + `{"Action":"fail","Package":"p","Test":"B"}` + "\n", false, "tests failed"},
		{"a local skip", pass + `{"Action":"skip","Package":"p","Test":"B"}` + "\n", false, ""},
		{"a skip in CI", pass + `{"Action":"skip","Package":"p","Test":"B"}` + "\n", true, "tests were skipped, which CI does not allow: B"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newReport(io.Discard)
			if err := r.read(strings.NewReader(c.in)); err != nil {
				t.Fatal(err)
			}
			if got := r.verdict(c.ci); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestFailuresAreShownWhole(t *testing.T) {
	var b strings.Builder
	r := newReport(&b)
	in := `{"Action":"output","Package":"p","Test":"A","Output":"noise\n"}
{"Action":"pass","Package":"p","Test":"A"}
{"Action":"output","Package":"p","Test":"B","Output":"why it broke\n"}
{"Action":"fail","Package":"p","Test":"B"}
{"Action":"output","Package":"p","Output":"FAIL\tp\t0.1s\n"}
`
	if err := r.read(strings.NewReader(in)); err != nil {
		t.Fatal(err)
	}
	if got, want := b.String(), "why it broke\nFAIL\tp\t0.1s\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAbridgeKeepsTheStartOfEachMessage(t *testing.T) {
	const assertion, logHead, logLine = "    a_test.go:7: got 1, want 2\n", "    main_test.go:9: log:\n", "        line\n"
	output := "=== RUN   TestA\n" + logHead + strings.Repeat(logLine, 100) + assertion + "--- FAIL: TestA\n"
	want := logHead + strings.Repeat(logLine, 3) + assertion
	if got := strings.Join(abridge(slices.Collect(strings.Lines(output))), ""); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAbridgeKeepsAnAssertionAfterManySteps(t *testing.T) {
	const first, step, last = "    a_test.go:5: first\n", "    a_test.go:6: step\n        output\n", "    a_test.go:7: last\n"
	daemonLog := "    main_test.go:9: log:\n" + strings.Repeat("        line\n", 25)
	output := first + strings.Repeat(step, 100) + last + strings.Repeat(daemonLog, 12)

	got := abridge(slices.Collect(strings.Lines(output)))
	if !slices.Contains(got, first) || !slices.Contains(got, last) || len(got) > 50 {
		t.Errorf("got %q, want a few lines with %q and %q", got, first, last)
	}
}

func TestNoFailureIsHidden(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"go.mod": "module p\n", "p_test.go": `package p

import (
	"os"
	"testing"
)

func TestFailsOnce(t *testing.T) {
	t.Run("part", func(t *testing.T) {
		if os.Mkdir("seen", 0o700) == nil {
			t.Error("first run")
		}
	})
}
func TestExit(t *testing.T)  { t.Log("last words"); os.Exit(3) }
func TestFine(t *testing.T)   {}
func TestPanic(t *testing.T)  { panic("gone") }
`} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(dir)
	for _, c := range []struct {
		run, count, output string
		failed             int
	}{
		{"Fine|FailsOnce", "1", "first run", 2},
		{"Fine|FailsOnce", "2", "first run", 2},
		{"Fine|Panic", "1", "gone", 1},
		{"Fine|Exit", "1", "last words", 1},
	} {
		_ = os.Remove("seen")
		var b strings.Builder
		r := newReport(&b)
		err := r.run([]string{"-count", c.count, "-run", c.run, "."})
		if err == nil || r.counts["fail"] != c.failed || !strings.Contains(b.String(), c.output) {
			t.Errorf("%+v: error %v, results %v, output:\n%s", c, err, r.counts, &b)
		}
	}
}

func TestPackageCPUIncludesChildProcesses(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"go.mod": "module p\n", "p_test.go": `package p

import (
	"os/exec"
	"testing"
)

func TestChild(t *testing.T) { exec.Command("sh", "-c", "ulimit -t 1; while :; do :; done").Run() }
`} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(dir)

	var out strings.Builder
	r := newReport(&out)
	if err := r.run([]string{"-vet=off", "."}); err != nil {
		t.Fatal(err, &out)
	}
	if got := r.Packages["p"]; got.CPU < 0.5 || got.CPU > 2 || got.Elapsed < 0.5 {
		t.Errorf("got %+v, want about one second of CPU time", got)
	}
	if !strings.HasPrefix(out.String(), "ok") {
		t.Errorf("got %q, want only the package's result", &out)
	}
}

func TestSummaryOfSeveralRuns(t *testing.T) {
	r := newReport(io.Discard)
	for _, e := range []event{
		{Action: "attr", Test: "TestQueued", Key: "queued", Value: "1m35s"},
		{Action: "attr", Test: "TestQueued", Key: "cpu", Value: "3s"},
		{Action: "attr", Test: "TestQueued/part", Key: "cpu", Value: "4s"},
		{Action: "pass", Test: "TestQueued", Elapsed: 100},
		{Action: "pass", Test: "TestSlow/serial", Elapsed: 10},
		{Action: "pause", Test: "TestSlow/parallel"},
		{Action: "pass", Test: "TestSlow/parallel", Elapsed: 30},
		{Action: "pass", Test: "TestSlow", Elapsed: 10},
		{Action: "output", Output: fmt.Sprintf(measurement, 9.0, 150.0)},
	} {
		e.Package = "p"
		r.take(e)
	}
	for i := range 12 {
		test := fmt.Sprint("TestSkipped", i)
		r.take(event{Action: "output", Test: test, Output: "    a_test.go:8: started\n"})
		r.take(event{Action: "output", Test: test, Output: fmt.Sprintf("    a_test.go:%d: requires nft\n", i)})
		r.take(event{Action: "skip", Test: test})
	}
	file := filepath.Join(t.TempDir(), "record")
	for range 2 {
		if err := r.appendTo(file); err != nil {
			t.Fatal(err)
		}
	}

	all, err := readRecords(file)
	if err != nil {
		t.Fatal(err)
	}
	var costs, skips strings.Builder
	all.printCosts(&costs)
	all.printSkips(&skips)
	const first = "     CPU  elapsed  test\n    14 s     10 s  p TestQueued\n       -     80 s  p TestSlow\n"
	const last = "     CPU  elapsed  package\n    18 s    300 s  p\n"
	if got := costs.String(); !strings.HasPrefix(got, first) || !strings.HasSuffix(got, last) || strings.Count(got, "\n") != 13 {
		t.Errorf("got %q, want ten tests that start with %q, and then %q", got, first, last)
	}
	if got, want := skips.String(), "Skipped tests:\n   24  requires nft\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAllowedSkips(t *testing.T) {
	const skipped = `{"Action":"output","Package":"p","Test":"A","Output":"a_test.go:9: requires root"}
{"Action":"skip","Package":"p","Test":"A"}
`
	for allowed, passes := range map[string]bool{"": false, "old kernel\n\n": false, "old kernel\nrequires root\n": true} {
		r := newReport(io.Discard)
		r.allowedSkips = allowed
		if err := r.read(strings.NewReader(skipped)); err != nil {
			t.Fatal(err)
		}
		if why := r.verdict(true); (why == "") != passes {
			t.Errorf("with %q allowed, the verdict is %q", allowed, why)
		}
	}
}
