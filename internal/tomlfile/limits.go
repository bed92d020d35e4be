package tomlfile

import "fmt"

// nameSize is the size of a key's name.
type nameSize struct{ parts, length int }

func (n nameSize) plus(other nameSize) nameSize {
	return nameSize{parts: n.parts + other.parts, length: n.length + other.length}
}

// bracket is an open list or inline table.
type bracket struct {
	isTable bool
	owner   nameSize // the key whose value it is
	commas  int
}

// scanner measures a document without building it. It must agree with the TOML library only up to
// the first syntax error, because the library stops there.
type scanner struct {
	line        int
	inValue     bool // otherwise in a key or a table header
	inHeader    bool
	partial     nameSize  // the key or header that is being read
	table       nameSize  // the latest header
	key         nameSize  // the full name of the current value
	open        []bracket // innermost last
	keys        int
	values      int // includes those of earlier documents
	longestList int
}

// checkLimits returns a *LimitError if text, which may be malformed, exceeds a limit.
func (d *Decoder) checkLimits(text string) error {
	s := scanner{line: 1, values: d.values}
	for token := range tokens(text) {
		switch {
		case isBlank(token): // ignored
		case token == "\n":
			s.endLine()
		case s.inValue:
			s.readValue(token)
		default:
			s.readKey(token)
		}

		if problem := s.problem(); problem != "" {
			return &LimitError{Line: s.line, Message: problem}
		}
		s.line += lineBreaks(token)
	}

	d.values = s.values + s.keys
	return nil
}

// problem describes the limit that the document has exceeded so far, or returns "".
func (s *scanner) problem() string {
	switch {
	case max(s.partial.parts, s.key.parts, len(s.open)) > MaxDepth:
		return fmt.Sprintf(
			"keys or lists are nested too deeply (more than %d levels); check the brackets and quotes", MaxDepth)
	case s.key.length > MaxKeyLength:
		return fmt.Sprintf(
			"a key or table name is too long (%d bytes with its tables); use at most %d", s.key.length, MaxKeyLength)
	case s.keys > MaxKeys:
		return fmt.Sprintf("too many keys and tables; use at most %d", MaxKeys)
	case s.longestList > MaxList:
		return "a list has too many values; check that this is the right file, or use ranges and subnets"
	case s.values+s.keys > MaxValues:
		return fmt.Sprintf("too many values in the input; use at most %d", MaxValues)
	}
	return ""
}

// endLine ends the current statement, unless a bracket is open.
func (s *scanner) endLine() {
	if len(s.open) == 0 {
		s.inValue, s.inHeader = false, false
		s.partial = nameSize{}
	}
}

// readKey handles a token of a key or a table header.
func (s *scanner) readKey(token string) {
	switch token {
	case "[":
		s.inHeader = true
	case "]":
		if s.inHeader {
			s.table = s.endKey()
			s.key = s.table
			s.inHeader = false
		}
	case "=":
		parent := s.table
		if len(s.open) > 0 {
			parent = s.open[len(s.open)-1].owner
		}
		s.key = parent.plus(s.endKey())
		s.inValue = true
	case "}": // the table is empty, or ends with a comma
		s.closeBracket()
	case ".":
		s.partial.parts++
	default:
		s.partial.length += len(token)
	}
}

// endKey returns the key or header that was just read.
func (s *scanner) endKey() nameSize {
	n := s.partial.plus(nameSize{parts: 1})
	s.partial = nameSize{}
	s.keys += n.parts
	return n
}

// readValue handles a token of a value.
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
		if inList {
			list := &s.open[len(s.open)-1]
			list.commas++
			s.longestList = max(s.longestList, list.commas)
			s.values++
		}
	}
}

// closeBracket returns to the value that the innermost list or inline table belongs to.
func (s *scanner) closeBracket() {
	last := len(s.open) - 1
	if last < 0 {
		return
	}
	s.key = s.open[last].owner
	s.open = s.open[:last]
	s.inValue = true
}
