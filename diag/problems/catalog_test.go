package problems

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the table in the manual")

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestCatalogHasEveryCode(t *testing.T) {
	declared := regexp.MustCompile(`Code = "(.*)"`).FindAllStringSubmatch(readFile(t, "../../overlay/problem/codes.go"), -1)
	if !slices.EqualFunc(declared, Catalog, func(match []string, k Kind) bool { return match[1] == string(k.Code) }) {
		t.Errorf("the catalog does not have exactly these codes, in this order: %q", declared)
	}
}

func TestManualHasTheCatalog(t *testing.T) {
	const page, header = "../../docs/reference/problems.md", "| Code | Severity | Meaning | Remedy |\n|---|---|---|---|\n"
	text := readFile(t, page)
	want, _, _ := strings.Cut(text, header)
	want += header
	for _, k := range Catalog {
		want += fmt.Sprintf("| `%s` | %s | %s | %s%s. |\n", k.Code, k.Severity, k.Meaning, strings.ToUpper(k.Remedy[:1]), k.Remedy[1:])
	}

	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if text != want {
		t.Errorf("%s is out of date; run `go test ./diag/problems -update`", page)
	}
}
