//! Integration tests: the layers against scripted services, and the combined policies in
//! simulations.

#[cfg(test)]
mod endpoints;
#[cfg(test)]
mod fleet;
#[cfg(test)]
mod metastable;
#[cfg(test)]
mod retry;
