package cmd_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Every test that the pages on security and faults name is where they say.
func TestDocsCiteExistingTests(t *testing.T) {
	for _, page := range []string{"security", "failure-modes"} {
		t.Run(page, func(t *testing.T) { namesTests(t, "../docs/"+page+".md") })
	}
}

func namesTests(t *testing.T, file string) {
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	dir, named := "", 0
	for _, word := range regexp.MustCompile("`[a-z0-9/]+`|\\bTest[A-Z]\\w+").FindAllString(string(page), -1) {
		if word[0] == '`' {
			dir = strings.Trim(word, "`")
			continue
		}
		files, err := filepath.Glob(filepath.Join("..", dir, "*_test.go"))
		if err != nil {
			t.Fatal(err)
		}
		there := false
		for _, file := range files {
			src, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			there = there || strings.Contains(string(src), "\nfunc "+word+"(")
		}
		if named++; !there {
			t.Errorf("%s has no %s", dir, word)
		}
	}
	if named == 0 {
		t.Errorf("only %d tests are named; is the page written another way?", named)
	}
}
