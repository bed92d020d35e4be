//go:build linux

package robustness

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/robustness/model"
	"github.com/heddle-net/heddle/internal/testenv"
)

var (
	firstSeed  = flag.Uint64("seed", 0, "run this seed instead of the fixed ones")
	minutes    = flag.Int("minutes", 0, "run one seed after another for this long, starting with -seed")
	planFile   = flag.String("plan", "", "replay this file instead of a seed")
	shrinkTime = flag.Duration("shrink", time.Minute, "time to spend on shortening a plan that fails")
	keepGoing  = flag.Bool("keep-going", false, "finish a plan after a violation, and list all of them")
	logDir     = flag.String("logs", "", "write the daemons' logs of a failed run to this directory")
)

// fixedSeeds run in CI. TestFixedSeedsCoverEverything keeps them useful.
var fixedSeeds = []uint64{117, 996, 2824, 2933}

func TestMain(m *testing.M) {
	lab.Main()
	probe.Main()
	os.Exit(m.Run())
}

func needLab(t *testing.T) {
	t.Helper()
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip", "nft", "wg-quick", "wireguard-go", "busybox")
	if err := dockerd.Missing(); err != nil {
		t.Skip(err)
	}
	if _, err := cluster.Bin(); err != nil {
		t.Skip(err)
	}
}

func TestRobustness(t *testing.T) {
	needLab(t)
	if *planFile != "" {
		testPlan(t, readPlan(t, *planFile))
		return
	}
	parallelIfFixed(t)
	forEachSeed(t, slices.DeleteFunc(slices.Clone(fixedSeeds), hasLoad), func(t *testing.T, seed uint64) {
		parallelIfFixed(t)
		testSeed(t, seed)
	})
}

// A seed with CPU load already fills two cores, so it runs alone.
func TestRobustnessUnderLoad(t *testing.T) {
	needLab(t)
	forEachSeed(t, slices.DeleteFunc(slices.Clone(fixedSeeds), func(seed uint64) bool { return !hasLoad(seed) }), testSeed)
}

func hasLoad(seed uint64) bool { return model.Generate(seed).Features.Has(model.Load) }

func testSeed(t *testing.T, seed uint64) {
	if outcome := testPlan(t, model.Generate(seed)); runsFixedSeeds() && !t.Failed() && !outcome.tookShortcuts {
		t.Error("no connection took a shortcut, so the seed does not test them")
	}
}

// parallelIfFixed lets CI's runs share the slots of -parallel. Other seeds run one after another.
func parallelIfFixed(t *testing.T) {
	if runsFixedSeeds() {
		t.Parallel()
	}
}

// The plans in testdata are cases that the fixed seeds lack, mostly shortened failures of other seeds.
func TestShortenedPlans(t *testing.T) {
	needLab(t)
	t.Parallel()
	for _, file := range savedPlans(t) {
		t.Run(filepath.Base(file), func(t *testing.T) {
			t.Parallel()
			testPlan(t, readPlan(t, file))
		})
	}
}

func savedPlans(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob("testdata/*.plan")
	if len(files) == 0 {
		t.Fatalf("found no plans in testdata: %v", err)
	}
	return files
}

func runsFixedSeeds() bool { return *firstSeed == 0 && *minutes == 0 && *planFile == "" }

// progressLog returns the function that logs a run's steps. For the fixed seeds, it holds them back
// until the test ends, because CI repeats only the first lines of a failure.
func progressLog(t *testing.T) func(format string, args ...any) {
	if !runsFixedSeeds() {
		return t.Logf
	}
	var steps strings.Builder
	t.Cleanup(func() { t.Logf("steps:\n%s", &steps) })
	return func(format string, args ...any) { fmt.Fprintf(&steps, format+"\n", args...) }
}

// forEachSeed runs a subtest for each seed that the flags select, or else for the fixed ones.
func forEachSeed(t *testing.T, fixed []uint64, test func(*testing.T, uint64)) {
	run := func(seed uint64) { t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { test(t, seed) }) }
	switch {
	case *minutes > 0:
		end := time.Now().Add(time.Duration(*minutes) * time.Minute)
		for seed := *firstSeed; time.Now().Before(end); seed++ {
			run(seed)
		}
	case *firstSeed != 0:
		run(*firstSeed)
	default:
		for _, seed := range fixed {
			run(seed)
		}
	}
}

func readPlan(t *testing.T, file string) model.Plan {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	plan, err := model.Parse(string(text))
	if err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	if possible := plan.Possible(); len(possible.Steps) < len(plan.Steps) {
		t.Fatalf("%s has steps whose preconditions do not hold; these remain:\n%s", file, possible)
	}
	return plan
}

func testPlan(t *testing.T, plan model.Plan) result {
	t.Log(plan.Header())
	outcome, err := execute(t.Context(), plan, options{keepGoing: *keepGoing, progress: progressLog(t), test: t})
	if err != nil {
		t.Error(err)
	}
	if len(outcome.violations) == 0 {
		return outcome
	}

	reportViolations(t, plan, outcome.violations)
	reportLogs(t, outcome.logs)
	t.Errorf("to replay, run `make robustness PLAN=FILE` with this file:\n%s", shrink(t, plan, outcome).transcript)
	return outcome
}

// reportViolations lists the first few violations of each promise in each step.
func reportViolations(t *testing.T, plan model.Plan, violations []violation) {
	const listed = 4
	counts := map[violation]int{}
	for _, v := range violations {
		group := violation{promise: v.promise, step: v.step}
		if counts[group]++; counts[group] <= listed {
			t.Errorf("step %d (%s) breaks %q: %s", v.step+1, plan.Steps[v.step], v.promise, v.text)
		}
	}
	t.Logf("%d violations in all", len(violations))
}

func reportLogs(t *testing.T, logs map[string]string) {
	for _, node := range slices.Sorted(maps.Keys(logs)) {
		if *logDir == "" {
			lines := strings.Split(strings.TrimSpace(logs[node]), "\n")
			t.Logf("%s: end of the daemon's log:\n%s", node, strings.Join(lines[max(0, len(lines)-15):], "\n"))
			continue
		}
		file := filepath.Join(*logDir, strings.ReplaceAll(t.Name(), "/", "-")+"-"+node+".log")
		if err := errors.Join(os.MkdirAll(*logDir, 0o755), os.WriteFile(file, []byte(logs[node]), 0o644)); err != nil {
			t.Error(err)
		}
	}
}

// shrink looks for a shorter plan that breaks the same promise. The test has failed in any case.
func shrink(t *testing.T, plan model.Plan, outcome result) result {
	first := outcome.violations[0]
	plan.Steps = plan.Steps[:first.step+1]
	end := time.Now().Add(*shrinkTime)

	model.Shrink(plan, func(shorter model.Plan) bool {
		other, err := execute(t.Context(), shorter, options{progress: func(string, ...any) {}, test: t})
		fails := err == nil && slices.ContainsFunc(other.violations, func(v violation) bool { return v.promise == first.promise })
		if fails {
			outcome = other
			t.Logf("%d steps are enough: %s", len(shorter.Steps), other.violations[0].text)
		}
		return fails
	}, func() bool { return time.Now().Before(end) })
	return outcome
}
