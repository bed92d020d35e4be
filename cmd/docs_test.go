package cmd_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Every test that the security and failure-mode pages cite exists in the package that they name.
func TestDocsCiteExistingTests(t *testing.T) {
	for _, page := range []string{"security-tests", "failure-modes"} {
		t.Run(page, func(t *testing.T) { checkCitedTests(t, "../docs/dev/"+page+".md") })
	}
}

func checkCitedTests(t *testing.T, file string) {
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	dir, cited := "", 0
	for _, word := range regexp.MustCompile("`[a-z0-9/]+`|\\bTest[A-Z]\\w+").FindAllString(string(page), -1) {
		if word[0] == '`' {
			dir = strings.Trim(word, "`")
			continue
		}
		files, err := filepath.Glob(filepath.Join("..", dir, "*_test.go"))
		if err != nil {
			t.Fatal(err)
		}
		found := false
		for _, file := range files {
			src, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			found = found || strings.Contains(string(src), "\nfunc "+word+"(")
		}
		if cited++; !found {
			t.Errorf("the page cites %s, which package %s does not have", word, dir)
		}
	}
	if cited == 0 {
		t.Errorf("found %d cited tests; the pattern in this test may be out of date", cited)
	}
}
