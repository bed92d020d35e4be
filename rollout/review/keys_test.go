package review

import (
	"encoding/json"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// schema is the part of JSON Schema that the Compose specification uses to name keys.
type schema struct {
	Ref                           string             `json:"$ref"`
	Defs                          map[string]*schema `json:"$defs"`
	Properties, PatternProperties map[string]*schema
	AllOf, AnyOf, OneOf           []*schema
	Items                         *schema
}

// children returns the keys that a value may have. * stands for a name that the user chooses.
func (s *schema) children(root *schema) map[string]*schema {
	all := map[string]*schema{}
	for key, child := range s.Properties {
		all[key] = child
	}
	for pattern, child := range s.PatternProperties {
		if pattern != "^x-" {
			all["*"] = child
		}
	}

	parts := append(append(s.AllOf, s.AnyOf...), s.OneOf...)
	if s.Ref != "" {
		parts = append(parts, root.Defs[path.Base(s.Ref)])
	}
	if s.Items != nil {
		parts = append(parts, s.Items)
	}
	for _, part := range parts {
		for key, child := range part.children(root) {
			all[key] = child
		}
	}
	return all
}

func TestTableHasExactlyTheKeysOfTheSpecification(t *testing.T) {
	text, err := os.ReadFile("testdata/compose-spec.json")
	var root schema
	if err == nil {
		err = json.Unmarshal(text, &root)
	}
	if err != nil {
		t.Fatal(err)
	}

	inSchema := map[string]int{}
	var visit func(s *schema, parent string)
	visit = func(s *schema, parent string) {
		for key, child := range s.children(&root) {
			name := strings.TrimPrefix(parent+"."+key, ".")
			inSchema[name]++
			switch e := effectOf(parent, key); {
			case key == "*" || e == group:
				visit(child, name)
			case e == unknown:
				t.Errorf("the table lacks %s", name)
			}
		}
	}
	visit(&root, "")

	for parent, effects := range keys {
		for _, names := range effects {
			for key := range strings.FieldsSeq(names) {
				name := strings.TrimPrefix(parent+"."+key, ".")
				if inSchema[name]--; inSchema[name] < 0 {
					t.Errorf("%s is listed twice, or is not in the specification", name)
				}
			}
		}
	}
}

// The differential test of the plans generates its Compose files from the samples.
func TestEveryKeyHasASample(t *testing.T) {
	samples, err := os.ReadFile("testdata/samples.txt")
	if err != nil {
		t.Fatal(err)
	}
	isGenerated := []string{"name", "services.*.image", hookPattern + ".per_replica"} // or it is inside a list
	for parent, effects := range keys {
		for _, names := range effects {
			for key := range strings.FieldsSeq(names) {
				name := strings.TrimPrefix(parent+"."+key, ".")
				line := regexp.MustCompile(`(?m)^` + strings.ReplaceAll(regexp.QuoteMeta(name), `\*`, `\w+`) + `[.:]`)
				if !line.Match(samples) && !slices.Contains(isGenerated, name) {
					t.Errorf("testdata/samples.txt lacks %s", name)
				}
			}
		}
	}
}
