//! The integration tests of the crate in one program, since each program links everything again.

mod dependency_directions;
mod manual;
mod mutants;
mod readme_tour;
mod rooms;
