//! The difference between two texts, line by line.

/// Returns the lines of `expected` that are missing with `-`, those of `actual` that are new with `+`, and two lines of
/// context around each of them.
pub(crate) fn diff(expected: &str, actual: &str) -> String {
    let a: Vec<_> = expected.lines().collect();
    let b: Vec<_> = actual.lines().collect();

    // This table holds, for each pair of positions, the length of the longest common subsequence of the remaining
    // lines.
    let mut common = vec![vec![0_u32; b.len() + 1]; a.len() + 1];
    for i in (0..a.len()).rev() {
        for j in (0..b.len()).rev() {
            common[i][j] = if a[i] == b[j] {
                common[i + 1][j + 1] + 1
            } else {
                common[i + 1][j].max(common[i][j + 1])
            };
        }
    }

    let mut i = 0;
    let mut j = 0;
    let mut lines = Vec::new();
    while i < a.len() || j < b.len() {
        if i < a.len() && j < b.len() && a[i] == b[j] {
            lines.push((' ', a[i]));
            i += 1;
            j += 1;
        } else if j == b.len() || i < a.len() && common[i + 1][j] >= common[i][j + 1] {
            lines.push(('-', a[i]));
            i += 1;
        } else {
            lines.push(('+', b[j]));
            j += 1;
        }
    }

    let near = |at: usize| {
        lines[at.saturating_sub(2)..(at + 3).min(lines.len())]
            .iter()
            .any(|(sign, _)| *sign != ' ')
    };
    lines
        .iter()
        .enumerate()
        .filter(|(at, _)| near(*at))
        .map(|(_, (sign, line))| format!("{sign} {line}\n"))
        .collect()
}
