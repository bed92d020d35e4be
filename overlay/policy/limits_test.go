package policy

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func numbered(format string, count int) string {
	var b strings.Builder
	for i := range count {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

// allocated returns the bytes that fn allocates.
func allocated(fn func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestCostlyFilesAreRefusedCheaply(t *testing.T) {
	long, huge, keys := strings.Repeat("x", 40_000), strings.Repeat("9", 1<<20), numbered("k%d=1\n", 30_000)
	for name, c := range map[string]struct{ text, want string }{
		"table":            {"[" + long + "]\n" + keys, "line 1: a key or table name is too long"},
		"quoted table":     {`[["` + long + "\"]]\n" + keys, "too long"},
		"inline table":     {long + " = {" + numbered("k%d=1,", 30_000) + "}", "too long"},
		"inline tables":    {"allow = [" + strings.Repeat("{},", 600_000) + "]", "too many keys"},
		"nested tables":    {"a = " + strings.Repeat("{a.a.a.a.a.a.a=", 7) + "{" + numbered("k%d=1,", 100_000), "nested too deeply"},
		"keys":             {numbered("k%d=1\n", 200_000), "too many keys"},
		"other lines":      {numbered("k%d\n", 200_000), "invalid TOML"},
		"number":           {"mode = " + huge, "invalid TOML"},
		"mode":             {"mode = '" + huge + "'", "invalid mode"},
		"selector":         {"[[allow]]\nfrom = '" + huge + "'", "invalid selector"},
		"port":             {validRule + "ports = '" + huge + "'", "invalid port"},
		"node selector":    {"nodes = 'a=b" + strings.Repeat(" ", 1<<20) + "'", `line 1, key "nodes": node selector`},
		"source of a test": {"[[test]]\nfrom = '*" + strings.Repeat(" ", 1<<20) + "'\ndeny = [" + numbered("'*:1%d',", 1000) + "]", "too long"},
		"target of a test": {"[[test]]\nfrom = '*'\ndeny = '*" + strings.Repeat(" ", 1<<20) + ":1'", "too long"},
	} {
		var err error
		raw := []byte(c.text)
		cost := allocated(func() { _, err = Parse(raw) })
		if err == nil || !strings.Contains(err.Error(), c.want) || len(err.Error()) > 500 {
			t.Errorf("%s: got %.600v, want a short error with %q", name, err, c.want)
		}
		if cost > 32<<20 {
			t.Errorf("%s: allocated %d MiB for %d KiB", name, cost>>20, len(raw)>>10)
		}
	}
}

// A policy from the API has not passed Parse. Its diff would repeat the source for each destination.
func TestReviewRefusesLongTextsCheaply(t *testing.T) {
	p := &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce, Tests: []overlay.PolicyTest{{
		From: "*" + strings.Repeat(" ", 1<<20), Deny: strings.Fields(numbered("*:1%d ", 1000)),
	}}}
	target := Target{Network: overlay.Network{NetworkSpec: overlay.NetworkSpec{Driver: overlay.DriverOverlay}}}

	var err error
	if cost := allocated(func() { _, err = Review(target, p) }); cost > 32<<20 {
		t.Errorf("allocated %d MiB", cost>>20)
	}
	wantError(t, err, "too long")
}

func TestLargestPolicyIsWithinTheKeyLimit(t *testing.T) {
	rules := numbered("[[allow]]\nname='%d'\nfrom='*'\nto='dns:a.test'\nports=[80]\nprivate=true\n", overlay.MaxPolicyRules)
	tests := numbered("[[test]]\nfrom='*'\nallow=[]\ndeny=['*:1%d']\n", overlay.MaxPolicyTests)
	mustParse(t, "[tags]\n"+numbered("'%063d'='*'\n", 10_000)+rules+tests)
}
