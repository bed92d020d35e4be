package tomlfile

import "fmt"

// name is the size of a key's name.
type name struct{ parts, length int }

func (n name) plus(o name) name { return name{n.parts + o.parts, n.length + o.length} }

// bracket is an open list or inline table.
type bracket struct {
	isTable bool
	owner   name // the key whose value it is
}

// scanner measures a document without building it. It must agree with the TOML library only up to
// the first syntax error, because the library stops there.
type scanner struct {
	line     int
	inValue  bool // otherwise in a key or a table header
	inHeader bool
	partial  name      // the key or header that is being read
	table    name      // the latest header
	key      name      // the full name of the current value
	open     []bracket // innermost last
	keys     int
}

// checkLimits returns a *LimitError if text, which may be malformed, exceeds a limit.
func checkLimits(text string) error {
	s := scanner{line: 1}
	for token := range tokens(text) {
		switch {
		case isBlank(token):
		case token == "\n":
			s.endLine()
		case s.inValue:
			s.readValue(token)
		default:
			s.readKey(token)
		}

		if problem := s.problem(); problem != "" {
			return &LimitError{s.line, problem}
		}
		s.line += lineBreaks(token)
	}
	return nil
}

func (s *scanner) problem() string {
	switch {
	case max(s.partial.parts, s.key.parts, len(s.open)) > MaxDepth:
		return fmt.Sprintf("keys or lists are nested too deeply (more than %d levels); check the brackets and quotes", MaxDepth)
	case s.key.length > MaxKeyLength:
		return fmt.Sprintf("a key or table name is too long (%d bytes with its tables); use at most %d", s.key.length, MaxKeyLength)
	case s.keys > MaxKeys:
		return fmt.Sprintf("too many keys and tables; use at most %d", MaxKeys)
	}
	return ""
}

func (s *scanner) endLine() {
	if len(s.open) == 0 {
		s.inValue, s.inHeader, s.partial = false, false, name{}
	}
}

func (s *scanner) readKey(token string) {
	switch token {
	case "[":
		s.inHeader = true
	case "]":
		if s.inHeader {
			s.table = s.endKey()
			s.key, s.inHeader = s.table, false
		}
	case "=":
		parent := s.table
		if len(s.open) > 0 {
			parent = s.open[len(s.open)-1].owner
		}
		s.key, s.inValue = parent.plus(s.endKey()), true
	case "}": // the table is empty, or ends with a comma
		s.closeBracket()
	case ".":
		s.partial.parts++
	default:
		s.partial.length += len(token)
	}
}

// endKey returns the key or header that was just read.
func (s *scanner) endKey() name {
	n := s.partial.plus(name{parts: 1})
	s.partial = name{}
	s.keys += n.parts
	return n
}

func (s *scanner) readValue(token string) {
	inTable := len(s.open) > 0 && s.open[len(s.open)-1].isTable
	inList := len(s.open) > 0 && !inTable
	switch token {
	case "[", "{":
		if inList { // it has no key, but costs as much as one
			s.keys++
		}
		s.open = append(s.open, bracket{isTable: token == "{", owner: s.key})
		s.inValue = token == "["
	case "]", "}":
		s.closeBracket()
	case ",":
		s.inValue = !inTable
	}
}

func (s *scanner) closeBracket() {
	if last := len(s.open) - 1; last >= 0 {
		s.key, s.open, s.inValue = s.open[last].owner, s.open[:last], true
	}
}
