//! `quipu errors`: the reference of codes.

use quipu_types::ErrorCode;

use crate::output;

/// Prints the page.
pub fn run() -> anyhow::Result<()> {
    output::lines("# Error codes\n")?;
    output::lines(
        "Every error carries its code, whether the operation may have happened (`effect`), and what \
         to do (`retry`).\n",
    )?;

    output::lines("| Code | Name | Meaning |\n|---|---|---|")?;
    for code in ErrorCode::ALL {
        output::lines(&format!("| {code} | `{}` | {} |", code.name(), code.summary()))?;
    }
    Ok(())
}
