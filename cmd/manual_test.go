package cmd_test

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	pathPattern = regexp.MustCompile("`((?:[\\w-]+/)+[\\w-]+\\.[a-z]+)`") // a file, relative to the repository root
	// a Go file, or the name of a declaration: Name or Type.Method
	declarationPattern = regexp.MustCompile("`(?:([\\w/-]+\\.go)|(\\w+(?:\\.\\w+)?))`")
)

const architecturePage = "../docs/dev/architecture.md"

func readArchitecture(t *testing.T) string {
	text, err := os.ReadFile(architecturePage)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestDocsArchitectureNamesExistingFiles(t *testing.T) {
	files := pathPattern.FindAllStringSubmatch(readArchitecture(t), -1)
	for _, m := range files {
		checkExists(t, architecturePage, filepath.Join("..", m[1]))
	}
	if len(files) == 0 {
		t.Error("found no files; the pattern in this test may be out of date")
	}
}

// Each top-level directory has a row, with its layer if it has one. TestImportRules refuses Go code
// outside the layers.
func TestDocsArchitectureListsDirectories(t *testing.T) {
	rows := []string{"| | `deploy` |", "| | `docs` |", "| | `tools` |"}
	for i, dirs := range layers {
		for _, dir := range dirs {
			rows = append(rows, fmt.Sprintf("| %d | `%s` |", len(layers)-i, dir))
		}
	}

	text := readArchitecture(t)
	for _, row := range rows {
		if !strings.Contains(text, "\n"+row) {
			t.Errorf("docs/dev/architecture.md has no row that starts with %q", row)
		}
	}
}

// Every identifier in the routes is declared in the next Go file that the page names.
func TestDocsArchitectureRoutesNameDeclarations(t *testing.T) {
	_, routes, _ := strings.Cut(readArchitecture(t), "\n## Routes through the code\n")
	routes, _, _ = strings.Cut(routes, "\n## ")

	var pending []string
	checked := 0
	for _, m := range declarationPattern.FindAllStringSubmatch(routes, -1) {
		file, name := m[1], m[2]
		if name != "" {
			pending = append(pending, name)
			continue
		}

		declared := declarations(t, filepath.Join("..", file))
		for _, name := range pending {
			if !declared[name] {
				t.Errorf("docs/dev/architecture.md names %s, which %s does not declare", name, file)
			}
		}
		checked += len(pending)
		pending = nil
	}
	if checked == 0 || len(pending) > 0 {
		t.Errorf("checked %d names, and found no file for %q; write `Name` in `dir/file.go`", checked, pending)
	}
}

// declarations returns the names that a Go file declares at its top level, with methods as Type.Method.
func declarations(t *testing.T, file string) map[string]bool {
	f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	names := map[string]bool{}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.File, *ast.GenDecl:
			return true
		case *ast.FuncDecl:
			receiver := ""
			if n.Recv != nil {
				receiver = strings.TrimPrefix(types.ExprString(n.Recv.List[0].Type), "*") + "."
			}
			names[receiver+n.Name.Name] = true
		case *ast.TypeSpec:
			names[n.Name.Name] = true
		case *ast.ValueSpec:
			for _, name := range n.Names {
				names[name.Name] = true
			}
		}
		return false
	})
	return names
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
