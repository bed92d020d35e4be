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
	linkPattern = regexp.MustCompile(`\]\(([^)#:\s]+)(?:#[^)]*)?\)`)               // a link to a file, not a URL
	pathPattern = regexp.MustCompile("`((?:[a-z0-9_]+/)+[a-z0-9_]+\\.(?:go|md))`") // a path relative to the repository root
)

// Every file that a Markdown page links to exists, and so does every file that docs/dev/architecture.md
// names.
func TestDocsLinkToExistingFiles(t *testing.T) {
	links := 0
	err := filepath.WalkDir("..", func(page string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || filepath.Ext(page) != ".md" {
			return err
		}
		text, err := os.ReadFile(page)
		for _, m := range linkPattern.FindAllSubmatch(text, -1) {
			links++
			checkExists(t, page, filepath.Join(filepath.Dir(page), string(m[1])))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile("../docs/dev/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	_, changes, _ := bytes.Cut(text, []byte("\n## Where a change goes\n"))
	files := pathPattern.FindAllSubmatch(changes, -1)
	for _, m := range files {
		checkExists(t, "docs/dev/architecture.md", filepath.Join("..", string(m[1])))
	}
	if links == 0 || len(files) == 0 {
		t.Errorf("found %d links and %d files; the patterns in this test may be out of date", links, len(files))
	}
}

// The README's Compose file is the one in the overlay guide, which TestGuide in e2e replays.
func TestDocsREADMEExampleIsReplayed(t *testing.T) {
	readme, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	tutorial, err := os.ReadFile("../docs/guide/overlay.md")
	if err != nil {
		t.Fatal(err)
	}

	example := regexp.MustCompile("(?s)```yaml\n.*?```").Find(readme)
	if example == nil || !bytes.Contains(tutorial, example) {
		t.Errorf("docs/guide/overlay.md does not contain the README's Compose file %q", example)
	}
}

// The tutorial, which TestTutorial in e2e replays, shows every file of the example unchanged.
func TestDocsTutorialShowsExampleFiles(t *testing.T) {
	tutorial, err := os.ReadFile("../docs/guide/tutorial.md")
	if err != nil {
		t.Fatal(err)
	}
	files, _ := filepath.Glob("../deploy/examples/shop/*")
	if shown := bytes.Count(tutorial, []byte(" (on the client)\n")); shown == 0 || shown != len(files) {
		t.Errorf("the tutorial shows %d files, and the example has %q", shown, files)
	}

	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		block := "# " + filepath.Base(file) + " (on the client)\n" + string(text) + "```\n"
		if !bytes.Contains(tutorial, []byte(block)) {
			t.Errorf("docs/guide/tutorial.md differs from %s", strings.TrimPrefix(file, "../"))
		}
	}
}

func checkExists(t *testing.T, page, file string) {
	if _, err := os.Stat(file); err != nil {
		t.Errorf("%s refers to %s, which does not exist", strings.TrimPrefix(page, "../"), strings.TrimPrefix(file, "../"))
	}
}
