package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// directive starts the line of a test's comment that lists its tiers. CONTRIBUTING.md describes them.
const directive = "//heddle:tier "

// tiersIn returns the tiers that the Makefile runs in a package. The first is the default, so that
// no test can be left out.
func tiersIn(importPath string) []string {
	switch {
	case strings.Contains(importPath, "/e2e/scenarios/"):
		return []string{"ci", "core", "release", "engines"}
	case strings.HasSuffix(importPath, "/e2e/vm"):
		return []string{"ci", "systemd", "release", "kernels"}
	case strings.HasSuffix(importPath, "/e2e/robustness"):
		return []string{"ci"}
	}
	return []string{"core", "bulk", "ci"}
}

// testTiers maps each test of a package to its tiers.
type testTiers map[string][]string

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)`)

// parseTiers returns the tests in a file. valid is a result of tiersIn.
func parseTiers(source string, valid []string) (testTiers, error) {
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}

	tests, described := testTiers{}, map[*ast.CommentGroup]string{}
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if ok && f.Recv == nil && testName.MatchString(f.Name.Name) && f.Name.Name != "TestMain" {
			tests[f.Name.Name], described[f.Doc] = valid[:1], f.Name.Name
		}
	}

	isUnknown := func(tier string) bool { return !slices.Contains(valid, tier) }
	for _, group := range file.Comments {
		for _, line := range group.List {
			if !strings.Contains(line.Text, "heddle:tier") {
				continue
			}
			test, tiers := described[group], strings.Fields(strings.TrimPrefix(line.Text, directive))
			if test == "" || len(tiers) == 0 || slices.ContainsFunc(tiers, isUnknown) {
				return nil, fmt.Errorf("invalid directive %q; write //heddle:tier directly above a test, with some of %q", line.Text, valid)
			}
			tests[test] = tiers
		}
	}
	return tests, nil
}

// readTiers returns the tests of the packages that match patterns, by import path.
func readTiers(patterns []string) (map[string]testTiers, error) {
	list := exec.Command("go", append([]string{"list", "-find", "-f", "{{.ImportPath}} {{.Dir}}"}, patterns...)...)
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("failed to list the packages: %w", err)
	}

	packages := map[string]testTiers{}
	for line := range strings.Lines(string(out)) {
		path, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		if packages[path], err = readPackage(dir, tiersIn(path)); err != nil {
			return nil, err
		}
	}
	return packages, nil
}

func readPackage(dir string, valid []string) (testTiers, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	all := testTiers{}
	for _, entry := range entries {
		name := filepath.Join(dir, entry.Name())
		if !strings.HasSuffix(name, "_test.go") {
			continue
		}
		source, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		tests, err := parseTiers(string(source), valid)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		maps.Copy(all, tests)
	}
	return all, nil
}

// selectTier returns the packages that have a test in a tier, and the names of their other tests.
func selectTier(packages map[string]testTiers, tier string) (paths, skipped []string, err error) {
	isWanted := func(t string) bool { return slices.Contains(strings.Split(tier, "+"), t) }
	selected := map[string]bool{}
	for path, tests := range packages {
		var others []string
		for name, tiers := range tests {
			if slices.ContainsFunc(tiers, isWanted) {
				selected[name] = true
			} else {
				others = append(others, name)
			}
		}
		if len(others) < len(tests) {
			paths, skipped = append(paths, path), append(skipped, others...)
		}
	}
	if len(paths) == 0 {
		return nil, nil, fmt.Errorf("no test of these packages is in the tier %q; see the tiers in CONTRIBUTING.md", tier)
	}

	// go test takes one pattern for all packages.
	if i := slices.IndexFunc(skipped, func(name string) bool { return selected[name] }); i >= 0 {
		return nil, nil, fmt.Errorf("two packages have a %s, and only one is in the tier %s; rename one", skipped[i], tier)
	}
	slices.Sort(paths)
	slices.Sort(skipped)
	return paths, skipped, nil
}

// limitToTier rewrites the arguments of go test, in which flags have the form -name=value.
func limitToTier(args []string, tier string) ([]string, error) {
	var flags, patterns []string
	for _, arg := range args {
		if strings.HasPrefix(arg, "-") {
			flags = append(flags, arg)
		} else {
			patterns = append(patterns, arg)
		}
	}
	packages, err := readTiers(patterns)
	if err != nil {
		return nil, err
	}
	paths, skipped, err := selectTier(packages, tier)
	if err != nil {
		return nil, err
	}

	// The scenarios wait until this many packages have started; see e2e/harness.
	if i := slices.IndexFunc(flags, func(f string) bool { return strings.HasPrefix(f, "-packages=") }); i >= 0 {
		flags[i] = fmt.Sprint("-packages=", len(paths))
	}
	return slices.Concat([]string{"-skip=^(" + strings.Join(skipped, "|") + ")$"}, paths, flags), nil
}
