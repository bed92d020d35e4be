package tomlfile

import (
	"iter"
	"strings"
)

// Statements splits a document into table headers, keys with their values, and other lines. It
// yields the number of each statement's first line, and its text with the final newline.
func Statements(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		line, start, end, depth := 1, 0, 0, 0
		for token := range tokens(text) {
			end += len(token)
			switch token {
			case "[", "{":
				depth++
			case "]", "}":
				depth--
			}
			if isLast := token == "\n" && depth <= 0 || end == len(text); !isLast {
				continue
			}

			if !yield(line, text[start:end]) {
				return
			}
			line, start, depth = line+lineBreaks(text[start:end]), end, 0
		}
	}
}

// tokens splits text into quoted strings, comments and single bytes.
func tokens(text string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for rest := text; rest != ""; {
			n := 1
			switch rest[0] {
			case '"', '\'':
				n = stringLength(rest)
			case '#':
				comment, _, _ := strings.Cut(rest, "\n")
				n = len(comment)
			}

			if !yield(rest[:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

func isBlank(token string) bool {
	return token == " " || token == "\t" || token == "\r" || token[0] == '#'
}

func lineBreaks(text string) int { return strings.Count(text, "\n") }

// stringLength returns the length of the string that text starts with, including its quotes.
func stringLength(text string) int {
	end := text[:1]
	if triple := strings.Repeat(end, 3); strings.HasPrefix(text, triple) {
		end = triple
	}
	for i := len(end); i < len(text); i++ {
		switch {
		case text[i] == '\\' && end[0] == '"':
			i++
		case text[i] == '\n' && len(end) == 1:
			return i
		case strings.HasPrefix(text[i:], end):
			for i += len(end); len(end) == 3 && i < len(text) && text[i] == end[0]; {
				i++ // a multi-line string may end with quotes
			}
			return i
		}
	}
	return len(text)
}
