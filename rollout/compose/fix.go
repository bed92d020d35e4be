package compose

import (
	"cmp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Fix is an edit of a Compose file.
type Fix struct {
	Path  []string // such as services, web, restart
	Value any      // as the file should have it, so a literal $ is written $$
}

// Remove is the Value of a Fix that deletes a key.
type Remove struct{}

// Replace is the Value of a Fix that replaces a list or a mapping, which Compose would otherwise extend.
type Replace struct{ Value any }

// Literal protects a text from Compose's interpolation.
func Literal(text string) string { return strings.ReplaceAll(text, "$", "$$") }

// Fix returns an edit of one of the service's keys, given as a path such as deploy.replicas.
func (s *Service) Fix(key string, value any) Fix {
	return Fix{Path: append([]string{"services", s.Name}, strings.Split(key, ".")...), Value: value}
}

// maxFlowWidth is the length up to which a value stays on the line of its key.
const maxFlowWidth = 100

// Lines returns the fixes as a YAML document, or nil. Compose merges it into the documents before it, so it works
// at the end of the Compose file, and as a file of its own. Of two values for one key, the first counts.
func Lines(fixes []Fix) []string {
	if len(fixes) == 0 {
		return nil
	}
	root := &yaml.Node{Kind: yaml.MappingNode}
	for _, fix := range slices.SortedStableFunc(slices.Values(fixes), compareFixes) {
		node := valueNode(fix.Value)
		for _, key := range slices.Backward(fix.Path) {
			node = &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{valueNode(key), node}}
		}
		merge(root, node)
	}

	chooseStyles(root, 0)
	if extension := valueOf(root, "x-heddle"); extension != nil {
		chooseStyles(extension, settingDepth)
	}
	// The empty line is for a file that lacks its last newline.
	return append([]string{"", "---"}, strings.Split(encode(root), "\n")...)
}

// compareFixes puts the services first, and sorts each section by name.
func compareFixes(a, b Fix) int {
	rank := func(f Fix) string {
		return strings.TrimPrefix(strings.Join(f.Path[:min(2, len(f.Path))], " "), "services")
	}
	return cmp.Compare(rank(a), rank(b))
}

func valueNode(value any) *yaml.Node {
	node := &yaml.Node{}
	switch v := value.(type) {
	case Remove:
		*node = yaml.Node{Kind: yaml.ScalarNode, Tag: "!reset", Value: "null"}
	case Replace:
		node = valueNode(v.Value)
		node.Tag = "!override"
	default:
		_ = node.Encode(value) // it fails only for channels and functions
	}
	return node
}

func merge(into, from *yaml.Node) {
	switch {
	case into.Kind != from.Kind:
	case into.Kind == yaml.SequenceNode && from.Tag == "!override" && into.Tag != from.Tag:
		*into, *from = *from, *into // the additions must follow the new list
		merge(into, from)
	case into.Kind == yaml.SequenceNode:
		for _, entry := range from.Content {
			if !slices.ContainsFunc(into.Content, func(n *yaml.Node) bool { return encode(n) == encode(entry) }) {
				into.Content = append(into.Content, entry)
			}
		}
	case into.Kind == yaml.MappingNode:
		for pair := range slices.Chunk(from.Content, 2) {
			if existing := valueOf(into, pair[0].Value); existing != nil {
				merge(existing, pair[1])
			} else {
				into.Content = append(into.Content, pair...)
			}
		}
	}
}

// valueOf returns the value of a mapping's own key, or nil.
func valueOf(mapping *yaml.Node, key string) *yaml.Node {
	for i := 0; mapping != nil && mapping.Kind == yaml.MappingNode && i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			return mapping.Content[i+1]
		}
	}
	return nil
}

const settingDepth = 3 // below a section and a name

// chooseStyles gives each setting of a service or network one line, unless that would be long.
func chooseStyles(node *yaml.Node, depth int) {
	if node.Kind == yaml.ScalarNode {
		if strings.Contains(node.Value, "\n") {
			node.Style = yaml.DoubleQuotedStyle
		}
		return
	}
	for _, child := range node.Content {
		chooseStyles(child, depth+1)
	}
	if node.Style = yaml.FlowStyle; depth < settingDepth || len(encode(node)) > maxFlowWidth {
		node.Style = 0
	}
}

func encode(node *yaml.Node) string {
	var text strings.Builder
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	_ = encoder.Encode(node) // the nodes are valid, and a Builder does not fail
	return strings.TrimSuffix(text.String(), "\n")
}
