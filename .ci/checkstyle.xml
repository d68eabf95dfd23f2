<?xml version="1.0"?>
<!DOCTYPE module PUBLIC "-//Checkstyle//DTD Checkstyle Configuration 1.3//EN"
    "https://checkstyle.org/dtds/configuration_1_3.dtd">
<module name="Checker">
    <module name="LineLength"><property name="max" value="120"/></module>
    <module name="TreeWalker">
        <module name="AvoidStarImport"/>
        <module name="ConstantName"/>
        <module name="EmptyCatchBlock"/>
        <module name="EmptyStatement"/>
        <module name="FallThrough"/>
        <module name="FinalClass"/>
        <module name="Indentation"/>
        <module name="InnerAssignment"/>
        <module name="JavadocStyle"/>
        <module name="LeftCurly"/>
        <module name="LocalVariableName"/>
        <module name="MemberName"/>
        <module name="MethodName"/>
        <module name="MissingJavadocMethod"/>
        <module name="MissingJavadocType"/>
        <module name="ModifierOrder"/>
        <module name="NeedBraces"/>
        <module name="ParameterName"/>
        <module name="RedundantImport"/>
        <module name="RedundantModifier"/>
        <module name="RightCurly"/>
        <module name="SimplifyBooleanExpression"/>
        <module name="StringLiteralEquality"/>
        <module name="TypeName"/>
        <module name="UnusedImports"/>
        <module name="VisibilityModifier"/>
        <module name="WhitespaceAfter"/>
        <module name="WhitespaceAround"/>
    </module>
</module>
