package cmd_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	link   = regexp.MustCompile(`\]\(([^)#:\s]+)(?:#[^)]*)?\)`)               // to a file, not to an address of the web
	source = regexp.MustCompile("`((?:[a-z0-9_]+/)+[a-z0-9_]+\\.(?:go|md))`") // a path from the repository's root
)

// What the manual's pages link to is there, and so are the files that docs/architecture.md names.
func TestDocsLinkToExistingFiles(t *testing.T) {
	links := 0
	err := filepath.WalkDir("..", func(page string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || filepath.Ext(page) != ".md" {
			return err
		}
		text, err := os.ReadFile(page)
		for _, m := range link.FindAllSubmatch(text, -1) {
			links++
			exists(t, page, filepath.Join(filepath.Dir(page), string(m[1])))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile("../docs/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	_, changes, _ := bytes.Cut(text, []byte("\n## Where a change goes\n"))
	files := source.FindAllSubmatch(changes, -1)
	for _, m := range files {
		exists(t, "docs/architecture.md", filepath.Join("..", string(m[1])))
	}
	if links == 0 || len(files) == 0 {
		t.Errorf("only %d links and %d files were found; are they written another way?", links, len(files))
	}
}

func exists(t *testing.T, page, file string) {
	if _, err := os.Stat(file); err != nil {
		t.Errorf("%s names %s, which is not there", strings.TrimPrefix(page, "../"), strings.TrimPrefix(file, "../"))
	}
}
