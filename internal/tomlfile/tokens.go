package tomlfile

import (
	"iter"
	"strings"
)

// Statements splits a document into table headers, keys with their values, and other lines. It
// yields the number of each statement's first line, and its text with the final newline.
func Statements(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		line := 1
		var start, end, depth int
		for token := range tokens(text) {
			end += len(token)
			switch token {
			case "[", "{":
				depth++
			case "]", "}":
				depth--
			}
			endsStatement := (token == "\n" && depth <= 0) || end == len(text)
			if !endsStatement {
				continue
			}

			if !yield(line, text[start:end]) {
				return
			}
			line += lineBreaks(text[start:end])
			start = end
			depth = 0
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
	quote := text[0]
	delimiter := text[:1]
	if triple := strings.Repeat(delimiter, 3); strings.HasPrefix(text, triple) {
		delimiter = triple
	}
	isMultiline := len(delimiter) == 3

	for i := len(delimiter); i < len(text); i++ {
		switch {
		case text[i] == '\\' && quote == '"':
			i++ // skip the escaped byte
		case text[i] == '\n' && !isMultiline:
			return i
		case strings.HasPrefix(text[i:], delimiter):
			i += len(delimiter)
			for isMultiline && i < len(text) && text[i] == quote {
				i++ // a multi-line string may end with quotes
			}
			return i
		}
	}
	return len(text)
}
