package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestParseTiers(t *testing.T) {
	for source, want := range map[string]string{
		"func TestA(); func FuzzB(); func TestMain(); func helper(); func (x) TestC()": "map[FuzzB:[core] TestA:[core]]",

		"// Why.\n//\n//heddle:tier ci\nfunc TestA()\nfunc TestB()": "map[TestA:[ci] TestB:[core]]",
		"//heddle:tier core ci\nfunc TestA()":                       "map[TestA:[core ci]]",
		"//heddle:tier release\nfunc TestA()":                       "invalid directive",
		"//heddle:tier \nfunc TestA()":                              "invalid directive",
		"// heddle:tier ci\nfunc TestA()":                           "invalid directive",
		"//heddle:tier ci\n\nfunc TestA()":                          "invalid directive",
		"//heddle:tier ci\nfunc helper()":                           "invalid directive",
	} {
		got := fmt.Sprint(parseTiers("package p\n"+source, []string{"core", "ci"}))
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", source, got, want)
		}
	}
}

func TestSelectTier(t *testing.T) {
	packages := map[string]testTiers{
		"a": {"TestA": {"ci", "engines"}, "TestSame": {"ci"}},
		"b": {"TestB": {"ci"}, "TestSame": {"release"}},
	}
	for tier, want := range map[string]string{
		"engines":    "[a] [TestSame] <nil>",
		"release":    "[b] [TestB] <nil>",
		"ci":         "two packages have a TestSame",
		"ci+release": "[a b] [] <nil>",
		"typo":       "no test",
	} {
		if got := fmt.Sprint(selectTier(packages, tier)); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", tier, got, want)
		}
	}
}

// A mistake in a release test's directive must not wait for the next release.
func TestRepositoryHasValidTiers(t *testing.T) {
	t.Chdir("../..")
	if _, err := readTiers([]string{"./..."}); err != nil {
		t.Fatal(err)
	}
	for _, pattern := range []string{"./e2e/scenarios/...", "./e2e/vm"} {
		for _, tier := range tiersIn(pattern) {
			if _, err := limitToTier([]string{pattern}, tier); err != nil {
				t.Errorf("%s: %v", pattern, err)
			}
		}
	}
}

func TestGitHubRunsEveryArea(t *testing.T) {
	workflow, err := os.ReadFile("../../.github/workflows/ci.yml")
	if err != nil {
		t.Fatal(err)
	}
	areas, _ := filepath.Glob("../../e2e/scenarios/*/main_test.go")
	for i, file := range areas {
		areas[i] = filepath.Base(filepath.Dir(file))
	}
	if want := "area: [" + strings.Join(areas, ", ") + "]"; !strings.Contains(string(workflow), want) {
		t.Errorf("the workflow lacks the line %q", want)
	}
}
