// esbuild collects the imported style sheets in console.css.
declare module "*.css";
