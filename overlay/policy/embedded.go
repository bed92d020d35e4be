package policy

import "github.com/heddle-net/heddle/overlay"

// ParseTable is like [Parse] for a policy that is part of another TOML document, which the caller has
// decoded. source is used only to find lines for errors. It is the policy's text with the headers
// that a policy file would have, and starts at line firstLine of the document.
func ParseTable(values map[string]any, source string, firstLine int) (*overlay.NetworkPolicy, error) {
	index := scanLines(source)
	for at, s := range index {
		s.line += firstLine - 1
		index[at] = s
	}
	index[location{}] = statement{line: firstLine}

	ps := &parser{lines: index}
	p := ps.policy(table{parser: ps, values: values})
	if ps.err != nil {
		return nil, ps.err
	}
	if err := p.Validate(); err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "line %d: %w", firstLine, err)
	}
	return p, nil
}
